// The `lockstep` executable of the binary wheel.
#include <dlfcn.h>

#include <algorithm>
#include <cstdio>
#include <string_view>

#include "core/error.h"
#include "core/system/hangup.h"
#include "packaging/wheel/loader.h"

int main(int argc, char** argv) {
  lockstep::keep_inherited_hangup();
  const char* problem = nullptr;
  const char* hint = nullptr;
  const char* name = argc > 1 ? argv[1] : "";
  if (std::count(argv, argv + argc, std::string_view("--for-script")) > 0) name = "run";  // lockstep doctor
  const char* const library = lockstep_private_load(name, false, &problem, &hint);
  if (library == nullptr) {
    std::fprintf(stderr, "\nlockstep: config error: %s\n  hint: %s\n", problem, hint);
    return static_cast<int>(lockstep::Fault::config);
  }
  void* const command = dlsym(dlopen(library, RTLD_NOW), "lockstep_private_main");  // api/command.cpp
  return reinterpret_cast<int (*)(int, char**, const void*)>(command)(argc, argv, nullptr);
}
