package latitude

import (
	"encoding/hex"
	"fmt"
	"regexp"
	"strconv"
)

var versionText = regexp.MustCompile(`^(\d+)\.(\d+)@(?:n(\d+)|([0-9a-f]{32}))#(\d+)$`)

// String returns the text that the command line and HTTP use, such as 91234567.0@n1#0.
func (v Version) String() string {
	writer := fmt.Sprintf("n%d", v.Node)
	if v.Client != [16]byte{} {
		writer = hex.EncodeToString(v.Client[:])
	}
	return fmt.Sprintf("%d.%d@%s#%d", v.Time>>clockCounterBits, v.Time%(1<<clockCounterBits), writer, v.Sequence)
}

// ParseVersion is the inverse of [Version.String].
func ParseVersion(text string) (Version, error) {
	if parts := versionText.FindStringSubmatch(text); parts != nil {
		fits := true
		number := func(digits string, bits int) uint64 {
			value, err := strconv.ParseUint("0"+digits, 10, bits)
			fits = fits && err == nil
			return value
		}
		version := Version{
			Time: number(parts[1], 64-clockCounterBits)<<clockCounterBits | number(parts[2], clockCounterBits),
			Node: uint32(number(parts[3], 32)), Sequence: number(parts[5], 64),
		}
		if _, err := hex.Decode(version.Client[:], []byte(parts[4])); fits && err == nil {
			return version, nil
		}
	}
	return Version{}, invalid("%.100q is not a version like 91234567.0@n1#0", text)
}
