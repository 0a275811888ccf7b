package fleet

const (
	MaxPressure     = maxPressure
	MinRepeats      = minRepeats
	RepeatsValidFor = repeatsValidFor
)

var (
	PressureLevel  = pressureLevel
	ReportedTokens = (*Backend).toldTokens
)
