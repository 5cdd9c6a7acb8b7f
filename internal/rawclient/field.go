package rawclient

import (
	"reflect"
	"strings"
)

// A fieldPath names a field of a struct, exported or not, and then a field of that one, and so on.
type fieldPath []string

func (p fieldPath) String() string { return strings.Join(p, ".") }

// valueIn returns the field of the struct to which v points, in a form that can be read and set. It returns the zero Value if
// there is no such field.
func (p fieldPath) valueIn(v reflect.Value) reflect.Value {
	for _, name := range p {
		v = reflect.Indirect(v)
		if v.Kind() != reflect.Struct || !v.CanAddr() {
			return reflect.Value{}
		}
		f := v.FieldByName(name)
		if !f.IsValid() {
			return f
		}
		v = reflect.NewAt(f.Type(), f.Addr().UnsafePointer()).Elem()
	}
	return v
}

// typeIn returns the type of the field, or nil if t has no such field.
func (p fieldPath) typeIn(t reflect.Type) reflect.Type {
	for _, name := range p {
		if t.Kind() == reflect.Pointer {
			t = t.Elem()
		}
		if t.Kind() != reflect.Struct {
			return nil
		}
		f, found := t.FieldByName(name)
		if !found {
			return nil
		}
		t = f.Type
	}
	return t
}

// A field is a private field with a T, in the struct to which an Owner points.
type field[Owner, T any] struct{ path fieldPath }

// declare returns a field of the sample's type, and adds it to [details].
func declare[T, Owner any](sample Owner, path ...string) field[Owner, T] {
	return declareIn[Owner, T](reflect.TypeOf(sample), path...)
}

// declareIn is [declare] for a type of which there is no sample. If that type is nil, the field is not checked.
func declareIn[Owner, T any](owner reflect.Type, path ...string) field[Owner, T] {
	f := field[Owner, T]{path}
	if owner != nil {
		name := strings.TrimPrefix(owner.String(), "*") + "." + f.path.String()
		declareCheck(name, func() bool { return f.fits(owner) })
	}
	return f
}

// fits reports whether the type has the field, and that can hold a T. Some are interfaces in one version and not in another.
func (f field[Owner, T]) fits(owner reflect.Type) bool {
	got, want := f.path.typeIn(owner), reflect.TypeFor[T]()
	return got != nil && (got.ConvertibleTo(want) || want.AssignableTo(got))
}

// of returns the value of the field, or the zero T if the owner has no such field.
func (f field[Owner, T]) of(owner Owner) (value T) {
	v, want := f.path.valueIn(reflect.ValueOf(owner)), reflect.TypeFor[T]()
	if v.Kind() == reflect.Interface {
		v = v.Elem()
	}
	if v.IsValid() && v.CanConvert(want) { // a prefix is a string or a []byte
		value, _ = reflect.TypeAssert[T](v.Convert(want))
	}
	return value
}

// addressIn returns a pointer to the field, or nil if the owner has no such field with the same underlying type as T.
func (f field[Owner, T]) addressIn(owner Owner) (address *T) {
	v, want := f.path.valueIn(reflect.ValueOf(owner)), reflect.TypeFor[*T]()
	if v.IsValid() && v.Addr().CanConvert(want) {
		address, _ = reflect.TypeAssert[*T](v.Addr().Convert(want))
	}
	return address
}
