package policy

const (
	DefaultLoadSeconds    = defaultLoadSeconds
	DefaultAdapterSeconds = defaultAdapterSeconds
	MaxAdapterSeconds     = maxAdapterSeconds
)
