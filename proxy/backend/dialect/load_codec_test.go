package dialect

import (
	"math"
	"reflect"
	"testing"
)

// fullLoad returns a Load with a different value in every field, so that a test fails if the
// encoding omits or swaps one.
func fullLoad(t testing.TB) Load {
	load := Load{Dialect: vllm, LoRA: []string{"a", "b"}, RankRequests: RankValues{2: 0, 3: 7}, RankSteps: RankValues{2: 90.5, 3: 0}, Connector: NIXLConnector, SaltlessStore: HF3FS, isCacheDerived: true}
	n := 0
	var fill func(name string, v reflect.Value)
	fill = func(name string, v reflect.Value) {
		n++
		switch {
		case v.Kind() == reflect.Struct:
			for i := range v.NumField() {
				fill(v.Type().Field(i).Name, v.Field(i))
			}
		case !v.IsZero():
		case v.CanSet() && v.Kind() == reflect.Bool:
			v.SetBool(true)
		case v.CanSet() && v.CanFloat():
			v.SetFloat(float64(n) / 100)
		case v.CanSet() && v.CanInt():
			v.SetInt(int64(n))
		default:
			t.Fatalf("give the field %s a value here, encode it, and raise LoadFormat", name)
		}
	}
	fill("", reflect.ValueOf(&load).Elem())
	return load
}

func TestEveryFieldOfALoadSurvivesItsEncoding(t *testing.T) {
	for _, load := range []Load{{}, fullLoad(t)} {
		if got, err := ReadLoad(AppendLoad(nil, &load)); err != nil || !reflect.DeepEqual(got, load) {
			t.Errorf("got %+v, %v, want %+v: encode each new field, and raise LoadFormat", got, err, load)
		}
	}
}

func TestReadLoadRejectsTruncatedOrOutOfRangeInput(t *testing.T) {
	load := fullLoad(t)
	whole := AppendLoad(nil, &load)
	for n := range whole {
		if _, err := ReadLoad(whole[:n]); err == nil {
			t.Errorf("%d of %d bytes were read", n, len(whole))
		}
	}
	for _, bad := range []Load{
		{Running: -1},
		{Work: math.Inf(1)},
		{Waiting: math.NaN()},
		{KVUsage: 1.5},
		{CacheTokens: -1},
		{Connector: NIXLConnector + 1},
		{LoRA: make([]string, MaxModels+1)},
	} {
		if _, err := ReadLoad(AppendLoad(nil, &bad)); err == nil {
			t.Errorf("%+v was read", bad)
		}
	}
}
