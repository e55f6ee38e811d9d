// Places where results go. A finished file takes the place of what stands there, so that must be a file of
// our own, as after running the same command before: never an input, and nothing that another program wrote.
#pragma once

#include <string>
#include <vector>

#include "core/error.h"

namespace lockstep::data {

/// Tells which files the running command reads (paths or globs): no output takes the place of one, whatever
/// path or link names it. Commands call it once, before they work; another call
/// replaces the list. What does not exist is passed over.
void protect_inputs(const std::vector<std::string>& paths);

/// Throws `fault` when something stands at `path` that must not be lost: a folder, a pipe or a device, a
/// protected input, or a file that is neither empty nor Lockstep's. Looks only.
void check_output(const std::string& path, Fault fault);

/// Throws Fault::config when a name ends as those of another format do ("model.onnx"): who opens the file by
/// its name would not understand it. `written` says what is written, `endings` which are its own; other names
/// are free.
void check_ending(const std::string& path, const std::string& written,
                  const std::vector<std::string>& endings);
inline const std::vector<std::string> kHdf5Endings = {".h5", ".hdf5"};

}  // namespace lockstep::data
