package config

import (
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"kvca/proxy/document"
)

// The errors of these parsers quote the value and say what would be right.

var sizeUnits = []struct {
	suffix string
	bytes  int64
}{{"KiB", 1 << 10}, {"MiB", 1 << 20}, {"GiB", 1 << 30}}

func readCount(text string) (int, error) {
	n, err := document.Int(text)
	if err != nil {
		return 0, fmt.Errorf("%q is no whole number: want one such as 4", text)
	}
	return n, nil
}

func readFloat(text string) (float64, error) {
	f, err := strconv.ParseFloat(text, 64)
	if err != nil || math.IsNaN(f) || math.IsInf(f, 0) {
		return 0, fmt.Errorf("%q is no number: want one such as 1.5", text)
	}
	return f, nil
}

// checkAddress checks an address to listen on.
func checkAddress(text string) error {
	_, port, err := net.SplitHostPort(text)
	if err == nil {
		_, err = strconv.ParseUint(port, 10, 16)
	}
	if err != nil {
		return fmt.Errorf("%q is no address: want HOST:PORT, such as 127.0.0.1:8080, or :8080 for every interface", text)
	}
	if strings.HasPrefix(text, "*") {
		return fmt.Errorf("%q: no host is called *: want :%s for every interface", text, port)
	}
	return nil
}

// readPrefix reads a CIDR, or a single address.
func readPrefix(text string) (netip.Prefix, error) {
	if addr, err := netip.ParseAddr(text); err == nil {
		return netip.PrefixFrom(addr.Unmap(), addr.Unmap().BitLen()), nil
	}
	prefix, err := netip.ParsePrefix(text)
	if err != nil {
		return netip.Prefix{}, fmt.Errorf("%q is no network: want a CIDR such as 10.0.0.0/8, or one address", text)
	}
	return prefix.Masked(), nil
}

// checkName checks a name that ends up in logs, headers and labels.
func checkName(text string) error {
	bad := func(r rune) bool { return r <= ' ' || r == 0x7f || r == '\ufffd' }
	if text == "" || len(text) > 128 || strings.IndexFunc(text, bad) >= 0 {
		return fmt.Errorf("%.160q is no name: want 1 to 128 bytes without spaces and control characters", text)
	}
	return nil
}

// oneOf checks a choice.
func oneOf(text string, names ...string) error {
	if slices.Contains(names, text) {
		return nil
	}
	return fmt.Errorf("%q: want one of %s", text, strings.Join(names, ", "))
}

// FormatSize formats n bytes in the largest unit that divides it.
func FormatSize(n int64) string {
	for i := len(sizeUnits) - 1; i >= 0; i-- {
		if u := sizeUnits[i]; n >= u.bytes && n%u.bytes == 0 {
			return fmt.Sprintf("%d%s", n/u.bytes, u.suffix)
		}
	}
	return fmt.Sprintf("%d bytes", n)
}

func notEmpty(v string) error {
	if strings.TrimSpace(v) == "" {
		return errors.New("is empty: want a name")
	}
	return nil
}
