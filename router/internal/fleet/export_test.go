package fleet

const (
	MaxPressure        = maxPressure
	ShrinkBy           = shrinkBy
	LearnEvery         = learnEvery
	MinRepeats         = minRepeats
	RepeatsValidFor    = repeatsValidFor
	SlotReadings       = slotReadings
	FewerSlotsReadings = fewerSlotsReadings
	SlotLifeReadings   = slotLifeReadings
)

var PressureLevel = pressureLevel
