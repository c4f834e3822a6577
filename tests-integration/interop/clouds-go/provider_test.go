package main

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/url"

	plugin "github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tfprotov6/tf6server"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
)

// provider stands in for `causeway terraform provider` where no server runs a node. It tells the fleet "apply" whenever the declaration
// has changed.
type provider struct {
	plugin.ProviderServer // Nothing else is called.
	fleet                 string
}

func serveProvider(fleet string) error {
	return tf6server.Serve("causeway.invalid/causeway/causeway", func() plugin.ProviderServer { return provider{fleet: fleet} })
}

type values = map[string]tftypes.Value

var (
	lines, byName = tftypes.List{ElementType: tftypes.String}, tftypes.Map{ElementType: tftypes.String}

	stepsSchema = schema([]*plugin.SchemaAttribute{
		{Name: "fleet", Type: tftypes.String, Required: true},
		{Name: "name", Type: tftypes.String, Required: true},
		{Name: "json", Type: tftypes.String, Computed: true},
	})
	fleetSchema = schema([]*plugin.SchemaAttribute{
		{Name: "fleet", Type: tftypes.String, Required: true, WriteOnly: true},
		{Name: "proposal", Type: tftypes.String, Required: true, WriteOnly: true},
		{Name: "summary", Type: tftypes.DynamicPseudoType, Required: true},
		{Name: "id", Type: tftypes.String, Computed: true},
		{Name: "failure", Type: tftypes.String, Computed: true},
		{Name: "steps", Type: lines, Computed: true},
		{Name: "problems", Type: lines, Computed: true},
		{Name: "releases", Type: byName, Computed: true},
		{Name: "served", Type: byName, Computed: true},
	})
)

func schema(attributes []*plugin.SchemaAttribute) *plugin.Schema {
	return &plugin.Schema{Block: &plugin.SchemaBlock{Attributes: attributes}}
}

// decode returns no attributes for a resource that does not exist.
func decode(of *plugin.Schema, value *plugin.DynamicValue) (attributes values, err error) {
	whole, err := value.Unmarshal(of.ValueType())
	if err != nil {
		return nil, err
	}
	return attributes, whole.As(&attributes)
}

func encode(of *plugin.Schema, attributes values) *plugin.DynamicValue {
	value, err := plugin.NewDynamicValue(of.ValueType(), tftypes.NewValue(of.ValueType(), attributes))
	if err != nil {
		panic(err)
	}
	return &value
}

func text(value any) tftypes.Value { return tftypes.NewValue(tftypes.String, value) }

// stateOf is the state after `config` has been applied.
func stateOf(config *plugin.DynamicValue) (*plugin.DynamicValue, error) {
	given, err := decode(fleetSchema, config)
	if err != nil || len(given) == 0 {
		return config, err
	}
	return encode(fleetSchema, values{
		"fleet": text(nil), "proposal": text(nil), "summary": given["summary"], "id": given["proposal"], "failure": text(""),
		"steps": tftypes.NewValue(lines, []tftypes.Value{}), "problems": tftypes.NewValue(lines, []tftypes.Value{}),
		"releases": tftypes.NewValue(byName, values{}), "served": tftypes.NewValue(byName, values{}),
	}), nil
}

func (provider) ReadDataSource(_ context.Context, r *plugin.ReadDataSourceRequest) (*plugin.ReadDataSourceResponse, error) {
	given, err := decode(stepsSchema, r.Config)
	digest := fmt.Sprintf("%x", sha256.Sum256([]byte(given["fleet"].String())))
	return &plugin.ReadDataSourceResponse{State: encode(stepsSchema, values{"fleet": text(nil), "name": given["name"], "json": text(digest)})}, err
}

func (provider) PlanResourceChange(_ context.Context, r *plugin.PlanResourceChangeRequest) (*plugin.PlanResourceChangeResponse, error) {
	state, err := stateOf(r.Config)
	return &plugin.PlanResourceChangeResponse{PlannedState: state}, err
}

func (p provider) ApplyResourceChange(_ context.Context, r *plugin.ApplyResourceChangeRequest) (*plugin.ApplyResourceChangeResponse, error) {
	state, err := stateOf(r.Config)
	if err == nil {
		_, err = http.PostForm(p.fleet, url.Values{"arg": {"machine", "apply"}})
	}
	return &plugin.ApplyResourceChangeResponse{NewState: state}, err
}

func (provider) GetProviderSchema(context.Context, *plugin.GetProviderSchemaRequest) (*plugin.GetProviderSchemaResponse, error) {
	return &plugin.GetProviderSchemaResponse{
		ServerCapabilities: &plugin.ServerCapabilities{},
		Provider:           schema(nil),
		ResourceSchemas:    map[string]*plugin.Schema{"causeway_fleet": fleetSchema},
		DataSourceSchemas:  map[string]*plugin.Schema{"causeway_steps": stepsSchema},
	}, nil
}

func (provider) UpgradeResourceState(_ context.Context, r *plugin.UpgradeResourceStateRequest) (*plugin.UpgradeResourceStateResponse, error) {
	stored, err := r.RawState.Unmarshal(fleetSchema.ValueType())
	if err != nil {
		return nil, err
	}
	state, err := plugin.NewDynamicValue(fleetSchema.ValueType(), stored)
	return &plugin.UpgradeResourceStateResponse{UpgradedState: &state}, err
}

func (provider) ReadResource(_ context.Context, r *plugin.ReadResourceRequest) (*plugin.ReadResourceResponse, error) {
	return &plugin.ReadResourceResponse{NewState: r.CurrentState}, nil
}

func (provider) GetResourceIdentitySchemas(context.Context, *plugin.GetResourceIdentitySchemasRequest) (*plugin.GetResourceIdentitySchemasResponse, error) {
	return &plugin.GetResourceIdentitySchemasResponse{}, nil
}

func (provider) ValidateProviderConfig(context.Context, *plugin.ValidateProviderConfigRequest) (*plugin.ValidateProviderConfigResponse, error) {
	return &plugin.ValidateProviderConfigResponse{}, nil
}

func (provider) ConfigureProvider(context.Context, *plugin.ConfigureProviderRequest) (*plugin.ConfigureProviderResponse, error) {
	return &plugin.ConfigureProviderResponse{}, nil
}

func (provider) ValidateResourceConfig(context.Context, *plugin.ValidateResourceConfigRequest) (*plugin.ValidateResourceConfigResponse, error) {
	return &plugin.ValidateResourceConfigResponse{}, nil
}

func (provider) ValidateDataResourceConfig(context.Context, *plugin.ValidateDataResourceConfigRequest) (*plugin.ValidateDataResourceConfigResponse, error) {
	return &plugin.ValidateDataResourceConfigResponse{}, nil
}

func (provider) StopProvider(context.Context, *plugin.StopProviderRequest) (*plugin.StopProviderResponse, error) {
	return &plugin.StopProviderResponse{}, nil
}
