// The entry point of the loader, for the starter and for python/lockstep/_base/library.py.
#pragma once

/// Chooses an MPI library, loads it and the liblockstep for its ABI, and returns the path of the latter. On
/// failure it returns null and sets both texts. The loader must be in the global scope. `command`, such
/// as "train", may be empty. It and `in_python` decide whether the CUDA wheel loads NVIDIA's libraries.
extern "C" const char* lockstep_private_load(const char* command, bool in_python, const char** problem,
                                             const char** hint);
