// The `lockstep` executable of the binary wheel.
#include <dlfcn.h>

#include <cstdio>

#include "core/error.h"
#include "packaging/wheel/loader.h"

int main(int argc, char** argv) {
  const char* problem = nullptr;
  const char* hint = nullptr;
  const char* const library = lockstep_private_load(&problem, &hint);
  if (library == nullptr) {
    std::fprintf(stderr, "\nlockstep: config error: %s\n  hint: %s\n", problem, hint);
    return static_cast<int>(lockstep::Fault::config);
  }
  void* const command = dlsym(dlopen(library, RTLD_NOW), "lockstep_private_main");  // api/command.cpp
  return reinterpret_cast<int (*)(int, char**, const void*)>(command)(argc, argv, nullptr);
}
