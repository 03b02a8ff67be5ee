package latitude

import (
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"unicode/utf8"
)

var (
	escapePart   = strings.NewReplacer("~", "~7E", "/", "~2F")
	unescapePart = strings.NewReplacer("~7E", "~", "~2F", "/")
)

// Key builds a key, or the prefix of all keys that have more parts: Key("acme", 42) is "acme/~b42/".
// Integers sort by value. It panics if a part is neither a string nor an integer.
func Key(parts ...any) string {
	var key strings.Builder
	for _, part := range parts {
		switch value := reflect.ValueOf(part); {
		case value.Kind() == reflect.String:
			key.WriteString(escapePart.Replace(value.String()))
		case value.CanInt():
			key.WriteString(encodeInteger(strconv.FormatInt(value.Int(), 10)))
		case value.CanUint():
			key.WriteString(encodeInteger(strconv.FormatUint(value.Uint(), 10)))
		default:
			panic(fmt.Sprintf("latitude: a part of a key must be a string or an integer, not %T", part))
		}
		key.WriteByte('/')
	}
	return key.String()
}

// ParseKey returns the parts of a result of [Key], which must be UTF-8. Each is a string, an int64,
// or a uint64 if it is too large for that.
func ParseKey(key string) ([]any, error) {
	var parts []any
	encoded := strings.Split(key, "/")
	for _, part := range encoded[:len(encoded)-1] {
		parts = append(parts, decodePart(part))
	}
	// Each list of parts has one encoding, so this rejects every wrong length, escape and ending.
	if Key(parts...) != key || !utf8.ValidString(key) {
		return nil, invalid("%q was not made by Key, so it has no parts", key)
	}
	return parts, nil
}

// encodeInteger starts with a letter that counts the digits. For a negative number, both run backwards.
func encodeInteger(decimal string) string {
	if digits, isNegative := strings.CutPrefix(decimal, "-"); isNegative {
		return fmt.Sprintf("~%c%s", 'Z'+1-len(digits), complement(digits))
	}
	return fmt.Sprintf("~%c%s", 'a'-1+len(decimal), decimal)
}

func decodePart(part string) any {
	if len(part) > 2 && part[0] == '~' && part[1] >= 'A' {
		decimal := part[2:]
		if part[1] <= 'Z' {
			decimal = "-" + complement(decimal)
		}
		if signed, err := strconv.ParseInt(decimal, 10, 64); err == nil {
			return signed
		}
		if unsigned, err := strconv.ParseUint(decimal, 10, 64); err == nil {
			return unsigned
		}
	}
	return unescapePart.Replace(part)
}

func complement(digits string) string {
	return strings.Map(func(digit rune) rune { return '0' + '9' - digit }, digits)
}
