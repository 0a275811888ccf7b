package dialect

// MetricsNote tells an operator what follows from an engine without metrics, and which flag it lacks.
func (d *Dialect) MetricsNote() string {
	unknown := "its load and its cache's use"
	if d.LoadsPath != "" {
		unknown = "its counters of hits and the kind of its cache"
	}
	return withFlag("It reports no metrics, so KVCA does not see "+unknown+".", d.metricsFlag)
}

// CachedTokensNote is like MetricsNote, for an engine whose answers have no count of cached tokens.
func (d *Dialect) CachedTokensNote() string {
	return withFlag("Its answers don't count cached tokens, so KVCA can't show hits by tenant or correct the cache's size.", d.cachedTokensFlag)
}

func withFlag(note, flag string) string {
	if flag == "" {
		return note
	}
	return note + " Start it with " + flag + "."
}
