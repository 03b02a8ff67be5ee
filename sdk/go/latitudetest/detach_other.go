//go:build !unix

package latitudetest

import "syscall"

var detached *syscall.SysProcAttr
