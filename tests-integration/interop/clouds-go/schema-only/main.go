// A provider that has a schema and makes nothing: enough for `terraform validate`, and for `terraform test` with mocks. The schema lies beside the program
// as PROGRAM.json; terraform/tests/schemas has them.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/terraform-plugin-go/tfprotov5"
	"github.com/hashicorp/terraform-plugin-go/tfprotov5/tf5server"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
)

// fields are attributes as `required string` or `optional computed set(string)`, and blocks as a list with their own fields.
type fields = map[string]any

type provider struct {
	tfprotov5.ProviderServer // Nothing else is called.
	answer                   *tfprotov5.GetProviderSchemaResponse
}

func main() {
	program, err := os.Executable()
	if err != nil {
		panic(err)
	}
	text, err := os.ReadFile(program + ".json")
	if err != nil {
		panic(err)
	}
	var given struct {
		Provider  fields
		Resources map[string]fields
		Data      map[string]fields
	}
	if err := json.Unmarshal(text, &given); err != nil {
		panic(err)
	}
	name, _, _ := strings.Cut(strings.TrimPrefix(filepath.Base(program), "terraform-provider-"), "_")
	answer := &tfprotov5.GetProviderSchemaResponse{
		ServerCapabilities: &tfprotov5.ServerCapabilities{},
		Provider:           schema(given.Provider), ResourceSchemas: schemas(given.Resources), DataSourceSchemas: schemas(given.Data),
	}
	if err := tf5server.Serve("registry.terraform.io/"+name, func() tfprotov5.ProviderServer { return provider{answer: answer} }); err != nil {
		panic(err)
	}
}

func schemas(given map[string]fields) map[string]*tfprotov5.Schema {
	made := map[string]*tfprotov5.Schema{}
	for name, one := range given {
		made[name] = schema(one)
	}
	return made
}

func schema(given fields) *tfprotov5.Schema { return &tfprotov5.Schema{Block: block(given)} }

func block(given fields) *tfprotov5.SchemaBlock {
	made := &tfprotov5.SchemaBlock{}
	for name, what := range given {
		if inner, is := what.([]any); is {
			made.BlockTypes = append(made.BlockTypes, &tfprotov5.SchemaNestedBlock{
				TypeName: name, Block: block(inner[0].(fields)), Nesting: tfprotov5.SchemaNestedBlockNestingModeSet,
			})
			continue
		}
		words := strings.Fields(what.(string))
		says := func(word string) bool { return strings.Contains(what.(string), word) }
		made.Attributes = append(made.Attributes, &tfprotov5.SchemaAttribute{
			Name: name, Type: typeOf(words[len(words)-1]), Required: says("required"), Optional: says("optional"), Computed: says("computed"),
		})
	}
	return made
}

func typeOf(text string) tftypes.Type {
	outer, inner, nested := strings.Cut(strings.TrimSuffix(text, ")"), "(")
	if !nested {
		switch text {
		case "string":
			return tftypes.String
		case "number":
			return tftypes.Number
		case "bool":
			return tftypes.Bool
		}
	}
	switch outer {
	case "list":
		return tftypes.List{ElementType: typeOf(inner)}
	case "set":
		return tftypes.Set{ElementType: typeOf(inner)}
	case "object":
		attributes := map[string]tftypes.Type{}
		for field := range strings.SplitSeq(inner, ",") {
			name, kind, _ := strings.Cut(field, ":")
			attributes[name] = typeOf(kind)
		}
		return tftypes.Object{AttributeTypes: attributes}
	case "map":
		return tftypes.Map{ElementType: typeOf(inner)}
	}
	panic(fmt.Sprintf("no type: %s", text))
}

func (p provider) GetProviderSchema(context.Context, *tfprotov5.GetProviderSchemaRequest) (*tfprotov5.GetProviderSchemaResponse, error) {
	return p.answer, nil
}

func (provider) GetMetadata(context.Context, *tfprotov5.GetMetadataRequest) (*tfprotov5.GetMetadataResponse, error) {
	return &tfprotov5.GetMetadataResponse{}, nil
}

func (provider) GetResourceIdentitySchemas(context.Context, *tfprotov5.GetResourceIdentitySchemasRequest) (*tfprotov5.GetResourceIdentitySchemasResponse, error) {
	return &tfprotov5.GetResourceIdentitySchemasResponse{}, nil
}

func (provider) PrepareProviderConfig(_ context.Context, r *tfprotov5.PrepareProviderConfigRequest) (*tfprotov5.PrepareProviderConfigResponse, error) {
	return &tfprotov5.PrepareProviderConfigResponse{PreparedConfig: r.Config}, nil
}

func (provider) ValidateResourceTypeConfig(context.Context, *tfprotov5.ValidateResourceTypeConfigRequest) (*tfprotov5.ValidateResourceTypeConfigResponse, error) {
	return &tfprotov5.ValidateResourceTypeConfigResponse{}, nil
}

func (provider) ValidateDataSourceConfig(context.Context, *tfprotov5.ValidateDataSourceConfigRequest) (*tfprotov5.ValidateDataSourceConfigResponse, error) {
	return &tfprotov5.ValidateDataSourceConfigResponse{}, nil
}

// OpenTofu calls this for a mocked provider too.
func (provider) UpgradeResourceState(_ context.Context, r *tfprotov5.UpgradeResourceStateRequest) (*tfprotov5.UpgradeResourceStateResponse, error) {
	return &tfprotov5.UpgradeResourceStateResponse{UpgradedState: &tfprotov5.DynamicValue{JSON: r.RawState.JSON}}, nil
}

func (provider) StopProvider(context.Context, *tfprotov5.StopProviderRequest) (*tfprotov5.StopProviderResponse, error) {
	return &tfprotov5.StopProviderResponse{}, nil
}
