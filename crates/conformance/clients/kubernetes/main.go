// Parses manifests strictly with the Kubernetes API types, rejecting unknown or duplicate fields, and prints them as JSON.
package main

import (
	"bufio"
	"encoding/json"
	"io"
	"log"
	"os"

	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
	policy "k8s.io/api/policy/v1"
	"k8s.io/apimachinery/pkg/runtime"
	codec "k8s.io/apimachinery/pkg/runtime/serializer/json"
	"k8s.io/apimachinery/pkg/util/yaml"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	scheme := runtime.NewScheme()
	check(apps.AddToScheme(scheme))
	check(core.AddToScheme(scheme))
	check(policy.AddToScheme(scheme))
	options := codec.SerializerOptions{Yaml: true, Strict: true}
	strict := codec.NewSerializerWithOptions(codec.DefaultMetaFactory, scheme, scheme, options)
	documents := yaml.NewYAMLReader(bufio.NewReader(os.Stdin))
	var all []runtime.Object
	for document, err := documents.Read(); err != io.EOF; document, err = documents.Read() {
		check(err)
		object, _, err := strict.Decode(document, nil, nil)
		check(err)
		all = append(all, object)
	}
	check(json.NewEncoder(os.Stdout).Encode(all))
}
