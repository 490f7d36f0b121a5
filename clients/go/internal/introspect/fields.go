package introspect

import (
	"errors"
	"net/http"
	"reflect"
	"strings"
)

// EmbeddedWriter returns the writer that a wrapper embeds, or nil. Many wrappers have no Unwrap method.
func EmbeddedWriter(wrapper http.ResponseWriter) (w http.ResponseWriter) {
	if embedded := field(reflect.ValueOf(wrapper), "ResponseWriter"); embedded.IsValid() && embedded.CanInterface() {
		w, _ = embedded.Interface().(http.ResponseWriter)
	}
	return w
}

// MySQLNumber returns the number of an error of go-sql-driver/mysql, which has no method for it, or 0.
func MySQLNumber(err error) uint64 {
	for ; err != nil; err = errors.Unwrap(err) {
		if value := reflect.Indirect(reflect.ValueOf(err)); value.Kind() == reflect.Struct {
			if number := value.FieldByName("Number"); value.Type().Name() == "MySQLError" && number.CanUint() {
				return number.Uint()
			}
		}
	}
	return 0
}

// field follows a dotted path of fields. The result is invalid if one is missing.
func field(value reflect.Value, path string) reflect.Value {
	for name := range strings.SplitSeq(path, ".") {
		if value = indirect(value); value.Kind() != reflect.Struct {
			return reflect.Value{}
		}
		value = value.FieldByName(name)
	}
	return value
}

func indirect(value reflect.Value) reflect.Value {
	for value.Kind() == reflect.Pointer || value.Kind() == reflect.Interface {
		value = value.Elem()
	}
	return value
}
