// Whether a copy of an HDF5 file is as good as the file: one may show what lies in others.
#pragma once

#include <string>

namespace lockstep::data {

/// "/train/image": the first object whose data lies in another file, behind an external link, in external
/// storage or as a virtual dataset; empty when there is none. Throws Fault::data as Hdf5File::open() does.
[[nodiscard]] std::string object_elsewhere(const std::string& path);

}  // namespace lockstep::data
