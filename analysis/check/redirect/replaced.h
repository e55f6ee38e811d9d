// Defines functions of the C library under other C++ names, because the declarations in its headers differ
// between releases. On 64-bit Linux, the functions whose names end in 64 equal those without.
#pragma once

#include <dlfcn.h>

/// Starts the definition of the C function `name`.
#define LOCKSTEP_REPLACE(result, name, ...)                                                     \
  extern "C" [[gnu::visibility("default")]] result replaced_##name(__VA_ARGS__) __asm__(#name); \
  result replaced_##name(__VA_ARGS__)

/// Gives a replaced function a second name.
#define LOCKSTEP_ALIAS(alias_name, name)   \
  extern "C" [[gnu::visibility("default"), \
               gnu::alias(#name)]] decltype(replaced_##name) replaced_##alias_name __asm__(#alias_name)

/// Evaluates to the C library's own function `name`.
#define LOCKSTEP_ORIGINAL(name)                                                                     \
  ([] {                                                                                             \
    static void* found = nullptr;                                                                   \
    if (__atomic_load_n(&found, __ATOMIC_RELAXED) == nullptr)                                       \
      __atomic_store_n(&found, ::dlsym(RTLD_NEXT, #name), __ATOMIC_RELAXED);                        \
    return reinterpret_cast<decltype(&replaced_##name)>(__atomic_load_n(&found, __ATOMIC_RELAXED)); \
  }())
