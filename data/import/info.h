// What `lockstep data info FILE` prints: everything in an HDF5 file, ours or foreign.
#pragma once

#include <string>

#include "data/hdf5/writer.h"

namespace lockstep::data {

/// Groups, datasets (type, shape, layout, filters, sizes), attributes; class counts of labels. Reads every
/// dataset of numbers to the end, so damaged data is reported. Throws Fault::data naming the file when it
/// cannot be opened; datasets that cannot be read are reported in their line.
[[nodiscard]] std::string describe_file(const std::string& path);

/// The samples that training would see in each split, or why it would refuse them; empty without any split.
[[nodiscard]] std::string describe_reading(const std::string& path);

/// What training will get from the files that an importer has written, in two or three lines.
[[nodiscard]] std::string describe_import(const Written& written);

}  // namespace lockstep::data
