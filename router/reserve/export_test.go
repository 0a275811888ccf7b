package reserve

const (
	MaxClaimTime = maxClaimTime
)
