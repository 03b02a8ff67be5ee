package latitude

import (
	"cmp"
	"math"
	"math/big"
	"strconv"

	pb "latitude.invalid/sdk/latitudepb"
)

// A Number is an exact integer of any size, or a floating-point number.
type Number struct {
	// Int is nil unless the number is an integer.
	Int *big.Int
	// Float is always set. It may round an integer.
	Float float64
}

func (n Number) String() string {
	if n.Int != nil {
		return n.Int.String()
	}
	return strconv.FormatFloat(n.Float, 'g', -1, 64)
}

func integerNumber(integer *big.Int) Number {
	rounded, _ := integer.Float64()
	return Number{integer, rounded}
}

func numberOf(raw *pb.Number) Number {
	if _, isReal := raw.GetKind().(*pb.Number_Real); isReal {
		return Number{Float: raw.GetReal()}
	}
	if integer, ok := new(big.Int).SetString(raw.GetInteger(), 10); ok {
		return integerNumber(integer)
	}
	return integerNumber(new(big.Int))
}

func (n Number) plus(other Number) Number {
	if n.Int != nil && other.Int != nil {
		return integerNumber(new(big.Int).Add(n.Int, other.Int))
	}
	return Number{Float: n.Float + other.Float}
}

func (n Number) compare(other Number) int {
	if n.Float != other.Float || math.IsInf(n.Float, 0) {
		return cmp.Compare(n.Float, other.Float)
	}
	return n.exact().Cmp(other.exact())
}

func (n Number) exact() *big.Float {
	if n.Int != nil {
		return new(big.Float).SetInt(n.Int)
	}
	return big.NewFloat(n.Float)
}
