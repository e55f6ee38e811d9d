// The `lockstep` executable.
#include "cli/command.h"

int main(int argc, char** argv) { return lockstep::cli::dispatch(argc, argv); }
