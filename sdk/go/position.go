package latitude

import (
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"
	"strings"
)

const positionCharactersMax = 32 << 20

// A position is the place of a watch. Its text form is that of the other SDKs and the command line:
//
//	version: u8 | token length: u32 | token | marks | CRC-32C of all bytes before it: u32
type position struct {
	token, marks []byte
}

func (p position) String() string {
	data := binary.LittleEndian.AppendUint32([]byte{1}, uint32(len(p.token)))
	data = append(append(data, p.token...), p.marks...)
	return base64.RawURLEncoding.EncodeToString(binary.LittleEndian.AppendUint32(data, checksum(data)))
}

func parsePosition(text string) (position, error) {
	corrupt := newError("POSITION_INVALID", "the position is corrupt or truncated: pass it unchanged")
	if len(text) > positionCharactersMax {
		return position{}, corrupt
	}
	data, err := base64.RawURLEncoding.DecodeString(strings.TrimSpace(text))
	if err != nil || len(data) < 9 || data[0] != 1 {
		return position{}, corrupt
	}
	end := len(data) - 4
	length, content := binary.LittleEndian.Uint32(data[1:]), data[5:end]
	if uint64(length) > uint64(len(content)) || checksum(data[:end]) != binary.LittleEndian.Uint32(data[end:]) {
		return position{}, corrupt
	}
	return position{token: content[:length], marks: content[length:]}, nil
}

func checksum(data []byte) uint32 {
	return crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli))
}
