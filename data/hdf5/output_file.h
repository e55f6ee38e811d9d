// Checks of output paths. An output replaces any existing file, so that file must have been written by
// Lockstep, for example by an earlier run of the command. Inputs and files of other programs are never
// overwritten.
#pragma once

#include <string>
#include <vector>

#include "core/error.h"

namespace lockstep::data {

/// Registers the inputs of the running command (paths or globs), so that no output overwrites one through any
/// path or link. Commands call it once at startup; another call replaces the list. Ignores missing files.
void protect_inputs(const std::vector<std::string>& paths);

/// Throws `fault` if `path` must not be overwritten: a directory, a pipe, a device, a protected input, or a
/// non-empty file that Lockstep did not write. Modifies nothing.
void check_output(const std::string& path, Fault fault);

/// Throws Fault::config if the path has the extension of another known format ("model.onnx"). `written`
/// describes the actual format and `endings` lists its extensions. Unknown extensions are allowed.
void check_extension(const std::string& path, const std::string& written,
                     const std::vector<std::string>& endings);
inline const std::vector<std::string> kHdf5Extensions = {".h5", ".hdf5"};

}  // namespace lockstep::data
