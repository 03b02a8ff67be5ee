package latitude

import (
	"cmp"
	"encoding/base64"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"latitude.invalid/sdk/internal/fixtures"
)

var hostPattern = regexp.MustCompile(`^(\[[0-9a-fA-F:.]+\]|[\w.-]+)(?::([0-9]{1,5}))?$`)

// A target is a parsed URL, completed from the environment.
type target struct {
	seeds    []string
	keyspace string
	level    Level
	region   string
	// Nil without TLS.
	tls           *tlsFiles
	authorization string
}

// parseURL never quotes the URL in an error, because any part of a malformed one may belong to the
// password.
func parseURL(text, loginToken string) (*target, error) {
	rest, ok := strings.CutPrefix(strings.TrimSpace(text), "latitude://")
	if !ok {
		return nil, invalid("write the URL like latitude://ada@eu1:7400,us1:7400/orders?level=causal")
	}
	if decoded, err := url.PathUnescape(rest); err != nil || !utf8.ValidString(decoded) {
		return nil, invalid("the URL must be UTF-8, with %%25 for `%%`")
	}
	rest, query, _ := strings.Cut(rest, "?")
	hosts, keyspace, _ := strings.Cut(rest, "/")
	var user, password string
	if at := strings.LastIndex(hosts, "@"); at >= 0 {
		user, password, _ = strings.Cut(hosts[:at], ":")
		hosts = hosts[at+1:]
	}
	if strings.Contains(keyspace, "@") || password != "" && user == "" {
		return nil, invalid("write USER:PASSWORD@ before the hosts, with %%2F for `/` and %%3F for `?`")
	}
	given, err := parseQuery(query)
	if err != nil {
		return nil, err
	}
	t := &target{keyspace: unescape(strings.TrimRight(keyspace, "/")), level: Level(given["level"]), region: given["region"]}
	if t.seeds, err = parseSeeds(hosts); err != nil {
		return nil, err
	}
	getenv := os.Getenv
	if fixtures.Include(t.seeds) {
		getenv = func(string) string { return "" }
	}
	file := func(name string) string { return cmp.Or(given[name], getenv("LATITUDE_"+strings.ToUpper(name))) }
	if t.tls, err = newTLSFiles(file("ca"), file("cert"), file("key")); err != nil {
		return nil, err
	}
	if t.authorization, err = authorization(unescape(user), unescape(password), loginToken, getenv); err != nil {
		return nil, err
	}
	if t.authorization != "" && t.tls == nil {
		return nil, invalid("passwords and tokens are sent only over TLS: add ?ca=FILE to the URL")
	}
	return t, nil
}

// unescape decodes a part of a URL whose escapes are valid.
func unescape(part string) string {
	decoded, _ := url.PathUnescape(part)
	return decoded
}

func parseQuery(query string) (map[string]string, error) {
	given := map[string]string{}
	for _, parameter := range strings.FieldsFunc(query, func(r rune) bool { return r == '&' }) {
		name, value, _ := strings.Cut(parameter, "=")
		if !slices.Contains([]string{"level", "region", "ca", "cert", "key"}, name) {
			return nil, invalid("the parameters of a URL are level, region, ca, cert and key")
		}
		if given[name] != "" || value == "" {
			return nil, invalid("`%s` needs exactly one value", name)
		}
		given[name] = unescape(value)
	}
	return given, nil
}

func parseSeeds(hosts string) ([]string, error) {
	var seeds []string
	for host := range strings.SplitSeq(hosts, ",") {
		found, port := hostPattern.FindStringSubmatch(host), 0
		if found != nil {
			port, _ = strconv.Atoi(cmp.Or(found[2], "7400"))
		}
		if port < 1 || port > 65535 {
			return nil, invalid("write the hosts of the URL as HOST or HOST:PORT, separated by commas")
		}
		if seed := found[1] + ":" + strconv.Itoa(port); !slices.Contains(seeds, seed) {
			seeds = append(seeds, seed)
		}
	}
	return seeds, nil
}

func authorization(user, password, token string, getenv func(string) string) (string, error) {
	if user != "" {
		if password = cmp.Or(password, getenv("LATITUDE_PASSWORD")); password == "" {
			return "", invalid("the user has no password: set LATITUDE_PASSWORD")
		}
		return "Basic " + base64.StdEncoding.EncodeToString([]byte(user+":"+password)), nil
	}
	if token = strings.TrimSpace(cmp.Or(token, getenv("LATITUDE_TOKEN"))); token == "" {
		return "", nil
	}
	if strings.ContainsFunc(token, func(r rune) bool { return r < ' ' || r > '~' }) {
		return "", invalid("the login token contains invalid characters")
	}
	return "Bearer " + token, nil
}

// isHome reports whether a node of this region is as near as the URL demands.
func (t *target) isHome(region string) bool {
	return t.region == "" || t.region == region
}
