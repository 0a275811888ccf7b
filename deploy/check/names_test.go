package check

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const schemaOfChart = chartDir + "/values.schema.json"

var settingNames = regexp.MustCompile(`(?s)"setting": \{"enum": \[(.*?)\]\}`)

// The chart's schema has the names of all settings, so that a misspelt one fails where
// it is rendered and not in a pod.
func TestSchemaHasTheNamesOfAllSettings(t *testing.T) {
	flags, err := Flags(flagTable)
	if err != nil {
		t.Fatal(err)
	}
	var want []string
	for _, flag := range flags {
		if !slices.Contains(otherFlags, flag) {
			want = append(want, strings.ReplaceAll(strings.TrimPrefix(flag, "--"), "-", "_"))
		}
	}
	slices.Sort(want)
	schema := string(read(t, schemaOfChart))
	if *update {
		var lines []string
		for some := range slices.Chunk(want, 5) {
			lines = append(lines, `      "`+strings.Join(some, `", "`)+`"`)
		}
		schema = settingNames.ReplaceAllLiteralString(schema, "\"setting\": {\"enum\": [\n"+strings.Join(lines, ",\n")+"\n    ]}")
		if err := os.WriteFile(schemaOfChart, []byte(schema), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	there := settingNames.FindStringSubmatch(schema)
	if there == nil {
		t.Fatalf("%s has no definition %s", schemaOfChart, settingNames)
	}
	var got []string
	for _, name := range regexp.MustCompile(`"([^"]+)"`).FindAllStringSubmatch(there[1], -1) {
		got = append(got, name[1])
	}
	if !slices.Equal(got, want) {
		t.Errorf("%s knows the settings %q: want %q (make deploy-update)", schemaOfChart, got, want)
	}
}
