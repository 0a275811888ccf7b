package quota

import (
	"strconv"
	"strings"
)

// A tenant's overall limits have the tenant's name as their key. Its other keys continue with one
// of these separators, which no tenant's name contains. So no two sets of limits have the same key.
const (
	modelSeparator  = "\n"
	personSeparator = " "
)

// ModelKey returns the key of a tenant's limits for one model.
func ModelKey(tenant, model string) string { return tenant + modelSeparator + model }

// PersonKey returns the key of the limits for one person of a tenant.
func PersonKey(tenant string, person uint64) string {
	var digits [16]byte
	return tenant + personSeparator + string(strconv.AppendUint(digits[:0], person, 16))
}

// SplitKey returns the tenant of a key, and its model or "". ok is false for a PersonKey, which
// status does not list: a tenant may have thousands of them.
func SplitKey(key string) (tenant, model string, ok bool) {
	tenant, model, _ = strings.Cut(key, modelSeparator)
	return tenant, model, !strings.Contains(tenant, personSeparator)
}
