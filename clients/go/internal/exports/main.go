// Command exports prints the exported items of the SDK, one per line.
package main

import (
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"log"
	"os"
	"os/exec"
	"strings"
)

func main() {
	sdk, err := importer.ForCompiler(token.NewFileSet(), "gc", openExportData).Import("sprawl.dev/sprawl")
	if err != nil {
		log.Fatal(err)
	}
	qualifier := types.RelativeTo(sdk)
	for _, name := range sdk.Scope().Names() {
		object := sdk.Scope().Lookup(name)
		if !object.Exported() {
			continue
		}
		switch object := object.(type) {
		case *types.TypeName:
			printType(object, qualifier)
		case *types.Const:
			line := types.ObjectString(object, qualifier)
			if name != "Version" {
				line += " = " + object.Val().ExactString()
			}
			fmt.Println(line)
		default:
			fmt.Println(types.ObjectString(object, qualifier))
		}
	}
}

func openExportData(path string) (io.ReadCloser, error) {
	command := exec.Command("go", "list", "-export", "-f", "{{.Export}}", path)
	command.Stderr = os.Stderr
	file, err := command.Output()
	if err != nil {
		return nil, err
	}
	return os.Open(strings.TrimSpace(string(file)))
}

// printType prints a struct field by field, so that it can grow. An interface is one line, because
// a new method would break its implementations.
func printType(name *types.TypeName, qualifier types.Qualifier) {
	if fields, ok := name.Type().Underlying().(*types.Struct); ok {
		fmt.Printf("type %s struct\n", name.Name())
		for field := range fields.Fields() {
			if field.Exported() {
				kind := types.TypeString(field.Type(), qualifier)
				fmt.Printf("field %s.%s %s\n", name.Name(), field.Name(), kind)
			}
		}
	} else {
		fmt.Println(types.ObjectString(name, qualifier))
	}
	methods := types.NewMethodSet(types.NewPointer(name.Type()))
	for selection := range methods.Methods() {
		if method := selection.Obj(); method.Exported() {
			fmt.Println(types.ObjectString(method, qualifier))
		}
	}
}
