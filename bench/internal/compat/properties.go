package main

import (
	"fmt"
	"go/types"
	"strings"
)

// unnamedType stands for a field's type that programs can't name. Only its properties count, so it may move or be renamed.
const unnamedType = "value"

// describer lists the properties of one tree's exports.
type describer struct {
	properties names
	// publicNames has, for each type that programs of the release can name, the first such name.
	publicNames map[*types.TypeName]string
	// outer has the types that contain the one that is being described.
	outer map[types.Type]bool
}

// describeExports describes the exports that have the released names, which are sorted.
func describeExports(exports map[string]types.Object, released []string) names {
	d := describer{properties: names{}, publicNames: make(map[*types.TypeName]string), outer: make(map[types.Type]bool)}
	for _, name := range released {
		if object, isType := exports[name].(*types.TypeName); isType {
			if t, isNamed := types.Unalias(object.Type()).(*types.Named); isNamed && d.publicNames[t.Obj()] == "" {
				d.publicNames[t.Obj()] = name
			}
		}
	}
	for _, name := range released {
		switch object := exports[name].(type) {
		case *types.TypeName:
			d.describe(name, object.Type())
		case *types.Func, *types.Var, *types.Const:
			d.properties[name+" is "+d.spell(object.Type(), nil)] = true
		}
	}
	return d.properties
}

// describe adds whether a type is comparable, its methods and its fields, and the same for those types of the fields that
// programs can't name.
func (d *describer) describe(name string, t types.Type) {
	t = types.Unalias(t)
	if d.outer[t] {
		return
	}
	d.outer[t] = true
	defer delete(d.outer, t)
	if types.Comparable(t) {
		d.properties[name+" is comparable"] = true
	}
	for receiver, of := range map[string]types.Type{name: t, "*" + name: types.NewPointer(t)} {
		for method := range types.NewMethodSet(of).Methods() {
			if method.Obj().Exported() {
				d.properties[receiver+"."+method.Obj().Name()+" is "+d.spell(method.Type(), nil)] = true
			}
		}
	}
	switch members := t.Underlying().(type) {
	case *types.Interface:
	case *types.Struct:
		for field := range members.Fields() {
			if field.Exported() {
				d.describeField(name+"."+field.Name(), field.Type())
			}
		}
	default:
		d.properties[name+" is "+d.spell(members, nil)] = true
	}
}

func (d *describer) describeField(name string, t types.Type) {
	inner, isNamed := elementOf(t).(*types.Named)
	if !isNamed || !d.isUnnamed(inner.Obj()) {
		d.properties[name+" is "+d.spell(t, nil)] = true
		return
	}
	d.properties[name+" is "+d.spell(t, inner)] = true
	d.describe(name+"'s "+unnamedType, inner)
}

func (d *describer) isUnnamed(t *types.TypeName) bool {
	return d.publicNames[t] == "" && t.Pkg() != nil && (!t.Exported() || isInternal(t.Pkg().Path()))
}

// elementOf returns the type behind pointers, slices, arrays, maps and channels.
func elementOf(t types.Type) types.Type {
	for {
		container, isContainer := types.Unalias(t).(interface{ Elem() types.Type })
		if !isContainer {
			return types.Unalias(t)
		}
		t = container.Elem()
	}
}

// spell writes a type by its public names and without those of parameters, so that a type may move and leave an alias.
// unnamed, which may be nil, is written as unnamedType.
func (d *describer) spell(t types.Type, unnamed *types.Named) string {
	switch t := types.Unalias(t).(type) {
	case *types.Named:
		if t == unnamed {
			return unnamedType
		}
		if name := d.publicNames[t.Obj()]; name != "" && t.TypeArgs().Len() == 0 {
			return name
		}
	case *types.Pointer:
		return "*" + d.spell(t.Elem(), unnamed)
	case *types.Slice:
		return "[]" + d.spell(t.Elem(), unnamed)
	case *types.Array:
		return fmt.Sprintf("[%d]%s", t.Len(), d.spell(t.Elem(), unnamed))
	case *types.Map:
		return "map[" + d.spell(t.Key(), nil) + "]" + d.spell(t.Elem(), unnamed)
	case *types.Signature:
		parameters := d.spellAll(t.Params())
		if t.Variadic() {
			parameters += "..."
		}
		return "func(" + parameters + ") (" + d.spellAll(t.Results()) + ")"
	}
	return types.TypeString(types.Unalias(t), func(*types.Package) string { return "" })
}

func (d *describer) spellAll(tuple *types.Tuple) string {
	var spelled []string
	for v := range tuple.Variables() {
		spelled = append(spelled, d.spell(v.Type(), nil))
	}
	return strings.Join(spelled, ", ")
}
