// Checks whether an HDF5 file is self-contained, so that it can be copied on its own.
#pragma once

#include <string>

namespace lockstep::data {

/// The path ("/train/image") of the first object whose data is in another file (external link, external
/// storage or virtual dataset); empty if there is none. Throws Fault::data like Hdf5File::open().
[[nodiscard]] std::string find_external_object(const std::string& path);

}  // namespace lockstep::data
