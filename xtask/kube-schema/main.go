// Prints the schema of all stored Kubernetes kinds: for each type its fields with their protobuf numbers, JSON names and kinds, and
// when the API server shows them. The struct tags of the Go types are the only source that has all of these.
// The format is described in core/storage/src/kube/schema.rs.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"path"
	"reflect"
	"slices"
	"strings"

	"k8s.io/client-go/kubernetes/scheme"
)

// Types with a JSON form of their own.
var jsonForms = map[string]string{
	"FieldsV1":     "raw",
	"IntOrString":  "intstr",
	"MicroTime":    "micro",
	"Quantity":     "quantity",
	"RawExtension": "raw",
	"Time":         "time",
}

// Lines of the struct types, by name.
var typeLines = map[string]string{}

func main() {
	var kindLines []string
	for gvk, goType := range scheme.Scheme.AllKnownTypes() {
		// Only objects with metadata are stored. Reviews are answered and forgotten.
		_, hasMetadata := goType.FieldByName("ObjectMeta")
		if hasMetadata && gvk.Version != "__internal" && !strings.HasSuffix(gvk.Kind, "Review") {
			kindLines = append(kindLines, fmt.Sprintf("kind %s %s %s", gvk.GroupVersion(), gvk.Kind, describeStruct(goType)))
		}
	}
	output := bufio.NewWriter(os.Stdout)
	defer output.Flush()
	slices.Sort(kindLines)
	for _, line := range kindLines {
		fmt.Fprintln(output, line)
	}
	names := make([]string, 0, len(typeLines))
	for name := range typeLines {
		names = append(names, name)
	}
	slices.Sort(names)
	for _, name := range names {
		fmt.Fprintln(output, "type "+name+typeLines[name])
	}
}

// describeStruct records the line of a struct type, and returns its name, such as core/v1.Pod.
func describeStruct(goType reflect.Type) string {
	folder, version := path.Split(goType.PkgPath())
	name := fmt.Sprintf("%s/%s.%s", path.Base(folder), version, goType.Name())
	if _, known := typeLines[name]; known {
		return name
	}
	typeLines[name] = "" // A type may contain itself.
	var line strings.Builder
	for _, field := range reflect.VisibleFields(goType) {
		if len(field.Index) == 1 && field.IsExported() && field.Name != "TypeMeta" {
			line.WriteString(" " + describeField(field))
		}
	}
	typeLines[name] = line.String()
	return name
}

func describeField(field reflect.StructField) string {
	jsonName, options, _ := strings.Cut(field.Tag.Get("json"), ",")
	protobuf := strings.Split(field.Tag.Get("protobuf"), ",")
	if len(protobuf) < 2 {
		panic(fmt.Sprintf("the field %s has no protobuf number", field.Name))
	}
	word := protobuf[1] + shownSign(field, jsonName, strings.Split(options, ",")) + jsonName
	if kind := describeKind(field.Type); kind != "string" {
		word += ":" + kind
	}
	return word
}

// shownSign tells when encoding/json writes a field.
func shownSign(field reflect.StructField, jsonName string, options []string) string {
	isPointer := field.Type.Kind() == reflect.Pointer
	omitsEmpty := slices.Contains(options, "omitempty")
	switch {
	case field.Anonymous && jsonName == "":
		return "<"
	case isPointer && omitsEmpty:
		return "="
	case isPointer:
		return "~"
	case slices.Contains(options, "omitzero"), omitsEmpty && field.Type.Kind() != reflect.Struct:
		return "?"
	default:
		return "!"
	}
}

func describeKind(goType reflect.Type) string {
	if goType.Kind() == reflect.Pointer {
		return describeKind(goType.Elem())
	}
	pointer := reflect.PointerTo(goType)
	if pointer.Implements(reflect.TypeFor[json.Marshaler]()) {
		form, known := jsonForms[goType.Name()]
		if !known {
			panic("unknown JSON form of " + goType.String())
		}
		return form
	}
	switch goType.Kind() {
	case reflect.String:
		return "string"
	case reflect.Bool:
		return "bool"
	case reflect.Int, reflect.Int32, reflect.Int64:
		return "int"
	case reflect.Struct:
		return describeStruct(goType)
	case reflect.Map:
		return "%" + describeKind(goType.Elem())
	case reflect.Slice:
		_, isMessage := pointer.MethodByName("Marshal")
		switch {
		case goType.Elem().Kind() == reflect.Uint8:
			return "bytes"
		case goType.Name() != "" && isMessage:
			return "+" + describeKind(goType.Elem()) // A message whose only field is the list.
		default:
			return "*" + describeKind(goType.Elem())
		}
	}
	panic("unknown kind of type " + goType.String())
}
