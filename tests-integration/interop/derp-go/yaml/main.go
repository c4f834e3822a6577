// Command yaml reads YAML with the package that Headscale uses, and prints it as JSON.
package main

import (
	"encoding/json"
	"log"
	"os"

	"gopkg.in/yaml.v3"
)

func main() {
	var value any
	if err := yaml.Unmarshal([]byte(os.Args[1]), &value); err != nil {
		log.Fatal(err)
	}
	if err := json.NewEncoder(os.Stdout).Encode(value); err != nil {
		log.Fatal(err)
	}
}
