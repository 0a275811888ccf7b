package roomstest

import (
	"go/build"
	"io/fs"
	"maps"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

const repository = "../../../.."

// rooms maps each room to the rooms that it may import. A room is an architectural layer: a
// directory with everything below it, except other rooms. The packages of a room may also import
// each other. Test files are exempt, so a test of the proxy may run a simulated engine.
var rooms = map[string][]string{
	"internal":      {},
	"state":         {"internal"},
	"cluster":       core,
	"router/queue":  core,
	"router":        routing,
	"proxy/backend": routing,
	"proxy/kvindex": with(routing, "proxy/backend"),
	"proxy/status":  with(routing, "proxy/backend", "proxy/kvindex"),
	"proxy/request": with(routing, "proxy/backend", "proxy/kvindex", "proxy/status"),
	"proxy":         gateway,
	"bench/sim":     gateway,
	"bench/lab":     with(gateway, "bench/sim"),
	"cmd/kvca/node": with(gateway, "bench/sim"),
	"cmd/kvca":      with(gateway, "bench/sim", "cmd/kvca/node"),
	"cmd/kvca/test": with(gateway, "bench/sim", "bench/lab", "cmd/kvca/node"),
}

var (
	core    = []string{"internal", "state"}
	routing = with(core, "router/queue", "router")
	gateway = with(routing, "proxy/backend", "proxy/kvindex", "proxy/status", "proxy/request", "proxy", "cluster")
)

func with(list []string, more ...string) []string { return slices.Concat(list, more) }

// sharedWith lists the exceptions: packages that the given rooms may import although rooms forbids
// it.
var sharedWith = map[string][]string{
	"proxy/tenant":          {"proxy/request", "proxy/status"},
	"proxy/listen":          {"proxy/request"},
	"proxy/admin/workers":   {"proxy/request"},
	"proxy/request/waiting": {"proxy/status"},
	"proxy/kvindex/feed":    {"proxy/backend"},
}

// Within each list, a package imports only earlier ones.
var orders = [][]string{
	below("proxy/request", "setup", "intake", "prompt", "local", "retry", "booking", "feedback", "relay"),
	below("router", "estimate", "cost", "holding", "tables", "fleet", "place", "query",
		"eligible", "match", "limit", "policy", "plan", "reserve", "ticket", ".", "routertest"),
}

func below(folder string, names ...string) []string {
	for i, name := range names {
		names[i] = path.Join(folder, name)
	}
	return names
}

// clusterCore lists the packages under cluster that a cluster service may import. So the core
// imports no service, and no service imports another.
var clusterCore = below("cluster", ".", "link", "member", "wire", "agent", "tablesync")

// pureMayNotImport has the standard packages that wait, read a clock or do I/O.
var pureMayNotImport = []string{"net", "os", "log", "context", "syscall"}

func isPure(pkg string) bool {
	return roomOf(pkg) == "state" || strings.HasPrefix(pkg, "router/queue/")
}

// roomOf returns "" for a package outside the rooms.
func roomOf(pkg string) string {
	for ; pkg != "."; pkg = path.Dir(pkg) {
		if _, ok := rooms[pkg]; ok {
			return pkg
		}
	}
	return ""
}

func TestImportsPointOneWay(t *testing.T) {
	longtest.SkipIfShort(t)
	packages := listPackages(t)
	for pkg, found := range packages {
		if found.Doc == "" {
			t.Errorf("%s has no package comment", pkg)
		}
		if roomOf(pkg) == "" {
			t.Errorf("%s lies in no room", pkg)
		}
		if strings.Contains(pkg+"/", "/internal/") {
			t.Errorf("%s: only the top folder is named internal", pkg)
		}
		for _, imported := range found.Imports {
			if fault := judgeImport(pkg, imported); fault != "" {
				t.Errorf("%s imports %s: %s", pkg, imported, fault)
			}
		}
	}
	for _, pkg := range slices.Concat(slices.Concat(orders...), clusterCore, slices.Collect(maps.Keys(sharedWith))) {
		if _, ok := packages[pkg]; !ok {
			t.Errorf("there is a rule for %s, but no such package", pkg)
		}
	}
}

// judgeImport returns the rule that an import breaks, or "".
func judgeImport(pkg, imported string) string {
	target, isOurs := strings.CutPrefix(imported, "kvca/")
	if !isOurs {
		top, _, _ := strings.Cut(imported, "/")
		if isPure(pkg) && slices.Contains(pureMayNotImport, top) {
			return "this package does no I/O, and takes the time as an argument"
		}
		return ""
	}
	for _, order := range orders {
		if at := slices.Index(order, pkg); at >= 0 && slices.Index(order, target) > at {
			return "the order is " + strings.Join(order, ", ")
		}
	}
	room, targetRoom := roomOf(pkg), roomOf(target)
	switch {
	case room == "cluster" && targetRoom == room && !slices.Contains(clusterCore, target):
		return "only the node knows the cluster's services"
	case strings.HasPrefix(room, "proxy") && targetRoom == "cluster":
		return "the proxy sees the cluster only through its own interfaces"
	case room == "proxy/request" && targetRoom == "proxy/kvindex" && target != "proxy/kvindex/kvlookup":
		return "a request reaches the KV index only through kvlookup"
	case targetRoom != room && !slices.Contains(rooms[room], targetRoom) && !slices.Contains(sharedWith[target], room):
		return room + " may import only " + strings.Join(rooms[room], ", ")
	}
	return ""
}

// listPackages returns the packages outside deploy, by their folders.
func listPackages(t *testing.T) map[string]*build.Package {
	packages := make(map[string]*build.Package)
	err := fs.WalkDir(os.DirFS(repository), ".", func(folder string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() || folder == "." {
			return err
		}
		if folder == "deploy" || folder == "bin" || entry.Name() == "testdata" || strings.HasPrefix(entry.Name(), ".") {
			return fs.SkipDir
		}
		if pkg, err := build.ImportDir(path.Join(repository, folder), 0); err == nil {
			packages[folder] = pkg
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return packages
}

func TestArchitectureDiagramShowsEveryLayer(t *testing.T) {
	page, err := os.ReadFile(repository + "/docs/dev/architecture.md")
	if err != nil {
		t.Fatal(err)
	}
	_, picture, _ := strings.Cut(string(page), "```text\n")
	picture, _, _ = strings.Cut(picture, "```")
	var shown []string
	for _, line := range regexp.MustCompile(`(?m)^[^a-z\n]*([a-z/]+)/  `).FindAllStringSubmatch(picture, -1) {
		shown = append(shown, line[1])
	}
	slices.Sort(shown)
	if want := slices.Sorted(maps.Keys(rooms)); !slices.Equal(shown, want) {
		t.Errorf("the first picture shows %v, want %v", shown, want)
	}
}
