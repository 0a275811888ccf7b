package fleet

const (
	MaxPressure     = maxPressure
	ShrinkBy        = shrinkBy
	LearnEvery      = learnEvery
	MinRepeats      = minRepeats
	RepeatsValidFor = repeatsValidFor
)

var PressureLevel = pressureLevel
