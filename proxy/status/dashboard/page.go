package dashboard

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"fmt"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"time"
)

//go:embed static
var static embed.FS

// contentSecurityPolicy allows what the page needs and nothing else: its own scripts and styles,
// and requests to the node that served it.
const contentSecurityPolicy = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; object-src 'none'"

// mediaTypes maps extensions to media types, independent of the host's MIME table.
var mediaTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".svg":  "image/svg+xml",
	".txt":  "text/plain; charset=utf-8",
}

// staticFile is an embedded file, with its hash as ETag.
type staticFile struct {
	content []byte
	kind    string
	etag    string
}

// Handler serves the page at / and its parts below /page/.
func Handler() http.Handler {
	files, err := loadStatic(static)
	if err != nil {
		panic(err) // the files are in the binary: a test sees this first
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { serveStatic(w, r, files) })
}

// loadStatic reads the files by the path that they are served at.
func loadStatic(from fs.FS) (map[string]*staticFile, error) {
	files := make(map[string]*staticFile)
	err := fs.WalkDir(from, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		content, err := fs.ReadFile(from, name)
		if err != nil {
			return err
		}
		kind := mediaTypes[path.Ext(name)]
		if kind == "" {
			return fmt.Errorf("embed %s: unknown file extension", name)
		}
		sum := sha256.Sum256(content)
		files["/page/"+strings.TrimPrefix(name, "static/")] = &staticFile{content, kind, `"` + hex.EncodeToString(sum[:12]) + `"`}
		return nil
	})
	files["/"] = files["/page/index.html"]
	delete(files, "/page/index.html")
	return files, err
}

func serveStatic(w http.ResponseWriter, r *http.Request, files map[string]*staticFile) {
	f := files[r.URL.Path]
	if f == nil {
		http.NotFound(w, r)
		return
	}
	h := w.Header()
	h.Set("Content-Security-Policy", contentSecurityPolicy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("X-Frame-Options", "DENY")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("Content-Type", f.kind)
	h.Set("ETag", f.etag)
	// Browsers must revalidate, so that the page never outlives the node's version.
	h.Set("Cache-Control", "no-cache")
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(f.content))
}
