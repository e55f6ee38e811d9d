// Forced inlining: only an inlined function is compiled for the instruction set of the calling loop
// (core/cpu_dispatch.h). Also included by GPU code.
#pragma once

/// Before a function.
#define LOCKSTEP_INLINE inline __attribute__((always_inline))
/// After a lambda's parameters.
#define LOCKSTEP_INLINED __attribute__((always_inline))
