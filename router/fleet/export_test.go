package fleet

const (
	MaxPressure     = maxPressure
	MinRepeats      = minRepeats
	RepeatsValidFor = repeatsValidFor
)

var (
	PressureLevel = pressureLevel
	ToldTokens    = (*Backend).toldTokens
)
