package simtest

import (
	"iter"
	"reflect"
	"testing"
)

// WithEachFieldSet yields, for each exported field of the struct T, its name and a T in which only
// that field is not zero. The fields of an inner struct come one by one, with names such as
// Limits.Burst. It fails the test for a type that it can't fill.
func WithEachFieldSet[T any](t testing.TB) iter.Seq2[string, *T] {
	return func(yield func(string, *T) bool) {
		for _, f := range leafFields(reflect.TypeFor[T]()) {
			value := new(T)
			fill(t, reflect.ValueOf(value).Elem().FieldByIndex(f.Index))
			if !yield(f.Name, value) {
				return
			}
		}
	}
}

func leafFields(of reflect.Type) (leaves []reflect.StructField) {
	for f := range of.Fields() {
		switch {
		case !f.IsExported():
		case f.Type.Kind() != reflect.Struct:
			leaves = append(leaves, f)
		default:
			for _, inner := range leafFields(f.Type) {
				inner.Name = f.Name + "." + inner.Name
				inner.Index = append([]int{f.Index[0]}, inner.Index...)
				leaves = append(leaves, inner)
			}
		}
	}
	return leaves
}

// fill sets a value to something other than zero. A slice gets one such element, and a map the zero
// key with a zero element.
func fill(t testing.TB, v reflect.Value) {
	switch {
	case v.CanInt():
		v.SetInt(1)
	case v.CanUint():
		v.SetUint(1)
	case v.CanFloat():
		v.SetFloat(1)
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.String:
		v.SetString("x")
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(t, v.Index(0))
	case v.Kind() == reflect.Map:
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(reflect.Zero(v.Type().Key()), reflect.Zero(v.Type().Elem()))
	default:
		t.Fatalf("can't fill a %s: add a case for it", v.Type())
	}
}
