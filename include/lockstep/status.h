// Versions and errors of the Lockstep C API.
//
// Within one ABI version, functions keep their signatures and structs only gain fields at the end.
// Zero-initialise the structs that you fill in, and set `struct_size` where there is one. The library must be
// at least as new as the headers that a program was compiled with.
#pragma once

#define LOCKSTEP_ABI_VERSION 1

#ifdef __cplusplus
extern "C" {
#endif

/// The results of functions and callbacks. They equal the exit codes of the `lockstep` command.
enum lockstep_status {
  LOCKSTEP_OK = 0,
  LOCKSTEP_ERROR_CONFIG = 2,
  LOCKSTEP_ERROR_DATA = 3,
  LOCKSTEP_ERROR_COMMUNICATION = 4,
  LOCKSTEP_ERROR_DEVICE = 5,
  LOCKSTEP_ERROR_CHECKPOINT = 6,
  LOCKSTEP_ERROR_DIVERGED = 7,
  LOCKSTEP_ERROR_INTERNAL = 70,
  LOCKSTEP_ERROR_BUSY = 73,
  LOCKSTEP_STOPPED = 75  ///< training stopped on request and can be resumed
};

/// The ABI version and the release, such as "0.3.0", of the loaded library.
int lockstep_abi_version(void);
const char* lockstep_version(void);

/// The calling thread's last error, and how to fix it. Valid until its next call into the library.
const char* lockstep_error_message(void);
const char* lockstep_error_hint(void);

/// For callbacks: `return lockstep_fail(LOCKSTEP_ERROR_DATA, "...", NULL);` copies both strings and returns
/// `status`.
int lockstep_fail(int status, const char* message, const char* hint);

#ifdef __cplusplus
}
#endif
