// The `lockstep` executable.
#include "cli/command.h"
#include "core/system/hangup.h"

int main(int argc, char** argv) {
  lockstep::keep_inherited_hangup();
  return lockstep::cli::dispatch(argc, argv);
}
