// Debian 12's libstdc++.a calls arc4random in std::random_device, which RocksDB uses. glibc has that function only
// since 2.36. This definition keeps the released program working with glibc 2.34.

#include <stdint.h>
#include <stdlib.h>
#include <unistd.h>

uint32_t arc4random(void) {
    uint32_t value;
    // The function cannot report an error. glibc's version also aborts.
    if (getentropy(&value, sizeof value) != 0) {
        abort();
    }
    return value;
}
