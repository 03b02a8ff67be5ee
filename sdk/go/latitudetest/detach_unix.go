//go:build unix

package latitudetest

import "syscall"

// In its own session, a fixture can remove its files after the test's whole process group was killed.
var detached = &syscall.SysProcAttr{Setsid: true}
