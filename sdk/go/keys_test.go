package latitude

import (
	"cmp"
	"encoding/hex"
	"encoding/json"
	"os"
	"slices"
	"strconv"
	"testing"
)

type keyVector struct {
	Parts []struct{ Text, Int string }
	Key   string
}

func (v keyVector) parts() (parts []any) {
	for _, part := range v.Parts {
		if signed, err := strconv.ParseInt(part.Int, 10, 64); err == nil {
			parts = append(parts, signed)
		} else if unsigned, err := strconv.ParseUint(part.Int, 10, 64); err == nil {
			parts = append(parts, unsigned)
		} else {
			parts = append(parts, part.Text)
		}
	}
	return parts
}

func TestKeysMatchTheVectorsOfAllSDKs(t *testing.T) {
	var vectors struct {
		Keys, Ascending []keyVector
		Invalid         []string `json:"invalid_keys"`
		InvalidHex      []string `json:"invalid_keys_hex"`
	}
	file, err := os.ReadFile("../key-vectors.json")
	if err = cmp.Or(err, json.Unmarshal(file, &vectors)); err != nil {
		t.Fatal(err)
	}
	for _, vector := range slices.Concat(vectors.Keys, vectors.Ascending) {
		parsed, err := ParseKey(vector.Key)
		if built := Key(vector.parts()...); err != nil || built != vector.Key || !slices.Equal(parsed, vector.parts()) {
			t.Errorf("%q: built %q, parsed %v, %v", vector.Key, built, parsed, err)
		}
	}
	for _, digits := range vectors.InvalidHex {
		key, _ := hex.DecodeString(digits)
		vectors.Invalid = append(vectors.Invalid, string(key))
	}
	for _, key := range vectors.Invalid {
		if parts, err := ParseKey(key); err == nil {
			t.Errorf("%q has the parts %v", key, parts)
		}
	}
}
