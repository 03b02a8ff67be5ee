"""Checks `key` and `parse_key` against the vectors of all SDKs. Usage: keys.py VECTORS"""

import json
import sys
import unittest
from pathlib import Path

from latitude import LatitudeError, key, parse_key

VECTORS = json.loads(Path(sys.argv.pop()).read_bytes())


class Keys(unittest.TestCase):
    def test_parts_and_keys_convert_both_ways(self) -> None:
        for vector in VECTORS["keys"] + VECTORS["ascending"]:
            parts = tuple(int(part["int"]) if "int" in part else part["text"] for part in vector["parts"])
            self.assertEqual((key(*parts), parse_key(vector["key"].encode())), (vector["key"], parts))

    def test_other_keys_and_parts_are_rejected(self) -> None:
        for encoded in *VECTORS["invalid_keys"], *map(bytes.fromhex, VECTORS["invalid_keys_hex"]):
            self.assertRaises(LatitudeError, parse_key, encoded)
        for digits in VECTORS["invalid_ints"]:
            self.assertRaises(LatitudeError, key, int(digits))
        for part in True, 1.0, None, b"bytes":
            self.assertRaises(TypeError, key, part)


unittest.main()
