// Calls the registry with franz-go's pkg/sr, and prints what it observes; see ../README.md.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/sr"
)

const orders = "orders-value"

var (
	ctx     = context.Background()
	deleted = sr.WithParams(ctx, sr.ShowDeleted)
	client  = newClient(os.Args[4])

	first        = order("")
	compatible   = order(`, {"name": "note", "type": "string", "default": ""}`)
	incompatible = order(`, {"name": "owner", "type": "string"}`)

	money   = sr.Schema{Type: sr.TypeProtobuf, Schema: `syntax = "proto3"; message Money { int64 cents = 1; }`}
	invoice = sr.Schema{
		Type:       sr.TypeProtobuf,
		Schema:     `syntax = "proto3"; import "shop/money.proto"; message Invoice { Money total = 1; }`,
		References: []sr.SchemaReference{{Name: "shop/money.proto", Subject: "shop/money.proto", Version: 1}},
	}
)

func main() {
	build, _ := debug.ReadBuildInfo()
	step("version")(build.Deps[0].Version[1:], nil)
	step("wrong password")(newClient("wrong").Subjects(ctx))
	step("types")(client.SupportedTypes(ctx))

	register()
	read()
	configure()
	useContracts()
	useModes()
	useContexts()
	remove()
}

func register() {
	step("register Avro")(client.CreateSchema(ctx, orders, first))
	step("register it under another subject")(client.CreateSchema(ctx, "copy", first))
	step("register a compatible schema")(client.CreateSchema(ctx, orders, compatible))
	step("register an incompatible schema")(client.CreateSchema(ctx, orders, incompatible))
	step("register an invalid schema")(client.CreateSchema(ctx, orders, sr.Schema{Schema: "{"}))
	step("register Protobuf")(client.CreateSchema(ctx, "shop/money.proto", money))
	step("register with a reference")(client.CreateSchema(ctx, "invoices", invoice))

	text := sr.Schema{Type: sr.TypeJSON, Schema: `{"type": "string", "maxLength": 3}`}
	step("register normalized JSON")(client.CreateSchema(sr.WithParams(ctx, sr.Normalize), "texts", text))

	verbose := sr.WithParams(ctx, sr.Verbose)
	step("test against the latest version")(client.CheckCompatibility(verbose, orders, -1, first))
	step("test against all versions")(client.CheckCompatibility(verbose, orders, -2, incompatible))
}

func read() {
	step("subjects")(client.Subjects(ctx))
	step("subjects with a prefix")(client.Subjects(sr.WithParams(ctx, sr.SubjectPrefix("shop/"))))
	step("a page of subjects")(client.Subjects(sr.WithParams(ctx, sr.Offset(1), sr.Limit(2))))
	step("versions")(client.SubjectVersions(ctx, orders))
	step("versions of an unknown subject")(client.SubjectVersions(ctx, "unknown"))
	step("schemas of a subject")(client.Schemas(ctx, orders))
	step("latest schemas")(client.AllSchemas(sr.WithParams(ctx, sr.LatestOnly)))
	step("latest version")(client.SchemaByVersion(ctx, orders, -1))
	step("unknown version")(client.SchemaByVersion(ctx, orders, 9))
	step("text of a version")(client.SchemaTextByVersion(ctx, "texts", 1))
	step("look up")(client.LookupSchema(ctx, "invoices", invoice))
	step("look up an unknown schema")(client.LookupSchema(ctx, orders, incompatible))
	step("referenced by")(client.SchemaReferences(ctx, "shop/money.proto", 1))

	byID, err := client.SchemaByID(ctx, 4)
	step("references of an id")(byID.References, err)
	step("text of an id")(client.SchemaTextByID(ctx, 1))
	step("subjects of an id")(client.SubjectsByID(ctx, 1))
	step("versions of an id")(client.SchemaVersionsByID(ctx, 1))
	step("usages of an id")(sorted(client.SchemaUsagesByID(ctx, 1)))

	version, err := client.SchemaByVersion(ctx, orders, 1)
	step("GUID")(version.GUID, err)
	byGUID, err := client.SchemaByGUID(ctx, version.GUID)
	step("text of a GUID")(byGUID.Schema.Schema, err)
	step("ids of a GUID")(client.SchemaIDsByGUID(ctx, version.GUID))
}

func configure() {
	step("global level")(level(client.Compatibility(ctx)))
	step("set the global level")(level(client.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatFull})))
	step("unset level")(level(client.Compatibility(ctx, orders)))
	step("inherited level")(level(client.Compatibility(sr.WithParams(ctx, sr.DefaultToGlobal), orders)))
	step("set a level")(level(client.SetCompatibility(ctx, sr.SetCompatibility{Level: sr.CompatNone}, orders)))
	step("register an incompatible schema at NONE")(client.CreateSchema(ctx, orders, incompatible))
	step("reset the level")(level(client.ResetCompatibility(ctx, orders)))
	step("reset the global level")(level(client.ResetCompatibility(ctx)))
	step("global level after the reset")(level(client.Compatibility(ctx)))

	alias := sr.SetCompatibility{Level: sr.CompatBackward, Alias: orders}
	step("set an alias")(level(client.SetCompatibility(ctx, alias, "alias")))
	step("read through the alias")(client.SchemaByVersion(ctx, "alias", 1))
}

func useContracts() {
	rule := sr.SchemaRule{Name: "positive", Kind: sr.SchemaRuleKindCondition, Mode: sr.SchemaRuleModeWrite, Type: "CEL", Expr: "message.id > 0"}
	contract := first
	contract.SchemaMetadata = &sr.SchemaMetadata{Properties: map[string]string{"owner": "shop"}}
	contract.SchemaRuleSet = &sr.SchemaRuleSet{DomainRules: []sr.SchemaRule{rule}}
	step("register metadata and a rule")(client.CreateSchema(ctx, "contracts", contract))

	next, err := client.CreateSchema(ctx, "contracts", compatible)
	step("register the next version")(next, err)
	step("inherited metadata")(next.SchemaMetadata.Properties, nil)
	step("inherited rule")(next.SchemaRuleSet.DomainRules[0].Expr, nil)
}

func useModes() {
	step("global mode")(mode(client.Mode(ctx)))
	step("set READONLY")(mode(client.SetMode(ctx, sr.ModeReadOnly, "copy")))
	step("register at READONLY")(client.CreateSchema(ctx, "copy", compatible))
	step("reset the mode")(mode(client.ResetMode(ctx, "copy")))

	step("set IMPORT on a live subject")(mode(client.SetMode(ctx, sr.ModeImport, "copy")))
	step("force IMPORT")(mode(client.SetMode(sr.WithParams(ctx, sr.Force), sr.ModeImport, "copy")))
	step("import")(client.CreateSchemaWithIDAndVersion(ctx, "copy", sr.Schema{Schema: `"long"`}, 100, 5))
	step("import a used id")(client.CreateSchemaWithIDAndVersion(ctx, "copy", sr.Schema{Schema: `"int"`}, 1, 6))
	step("next id")(client.RegisterSchema(ctx, "flags", sr.Schema{Schema: `"boolean"`}, -1, -1))
}

func useContexts() {
	staging := sr.InContext(ctx, ".staging")
	step("register in a context")(client.CreateSchema(staging, orders, sr.Schema{Schema: `"bytes"`}))
	step("contexts")(client.Contexts(ctx))
	step("subjects of the context")(client.Subjects(staging))
	step("id 1 of the context")(client.SchemaTextByID(staging, 1))
	step("delete a context with subjects")("done", client.DeleteContext(ctx, ".staging"))
	step("delete its subject")(client.DeleteSubject(staging, orders, sr.SoftDelete))
	step("delete its subject permanently")(client.DeleteSubject(staging, orders, sr.HardDelete))
	step("delete the empty context")("done", client.DeleteContext(ctx, ".staging"))
	step("remaining contexts")(client.Contexts(ctx))
}

func remove() {
	step("delete a referenced subject")(client.DeleteSubject(ctx, "shop/money.proto", sr.SoftDelete))
	step("delete a live version permanently")("done", client.DeleteSchema(ctx, orders, 2, sr.HardDelete))
	step("delete a version")("done", client.DeleteSchema(ctx, orders, 2, sr.SoftDelete))
	step("live versions")(client.SubjectVersions(ctx, orders))
	step("all versions")(client.SubjectVersions(deleted, orders))
	step("deleted version")(client.SchemaByVersion(deleted, orders, 2))
	step("delete the version permanently")("done", client.DeleteSchema(ctx, orders, 2, sr.HardDelete))
	step("its id")(client.SchemaTextByID(ctx, 2))

	step("delete a subject")(client.DeleteSubject(ctx, "flags", sr.SoftDelete))
	step("delete it again")(client.DeleteSubject(ctx, "flags", sr.SoftDelete))
	step("deleted subjects")(client.Subjects(sr.WithParams(ctx, sr.DeletedOnly)))
	step("delete it permanently")(client.DeleteSubject(ctx, "flags", sr.HardDelete))
	step("its id is not reused")(client.RegisterSchema(ctx, "flags", sr.Schema{Schema: `"float"`}, -1, -1))
}

func order(moreFields string) sr.Schema {
	return sr.Schema{Schema: `{"type": "record", "name": "Order", "fields": [{"name": "id", "type": "int"}` + moreFields + "]}"}
}

func newClient(password string) *sr.Client {
	client, err := sr.NewClient(sr.URLs(os.Args[2]), sr.BasicAuth(os.Args[3], password))
	if err != nil {
		panic(err)
	}
	return client
}

func level(results []sr.CompatibilityResult) (any, error) {
	return results[0].Level, results[0].Err
}

func mode(results []sr.ModeResult) (any, error) {
	return results[0].Mode, results[0].Err
}

// sorted orders what the client returns in the random order of a Go map.
func sorted(schemas []sr.SubjectSchema, err error) (any, error) {
	slices.SortFunc(schemas, func(a, b sr.SubjectSchema) int { return strings.Compare(a.Subject, b.Subject) })
	return schemas, err
}

// step returns a function that prints the outcome of a call.
func step(name string) func(any, error) {
	return func(value any, err error) {
		var response *sr.ResponseError
		switch {
		case errors.As(err, &response):
			fmt.Printf("%s: status %d, error %d\n", name, response.StatusCode, response.ErrorCode)
		case err != nil:
			fmt.Printf("%s: %v\n", name, err)
		default:
			fmt.Printf("%s: %s\n", name, describe(value))
		}
	}
}

func describe(value any) string {
	switch value := value.(type) {
	case sr.SubjectSchema:
		return fmt.Sprintf("{%s v%d id %d %s}", value.Subject, value.Version, value.ID, value.Type)
	case []sr.SubjectSchema:
		var all []string
		for _, schema := range value {
			all = append(all, describe(schema))
		}
		return fmt.Sprint(all)
	case sr.CheckCompatibilityResult:
		return fmt.Sprintf("compatible %t, has reasons %t", value.Is, len(value.Messages) > 0)
	default:
		return fmt.Sprint(value)
	}
}
