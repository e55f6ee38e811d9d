#include "data/inference/unlabelled_samples.h"

#include <algorithm>
#include <filesystem>

#include "core/error.h"
#include "core/system/input_file.h"
#include "data/inference/sample_schema.h"
#include "data/io/numpy_array.h"

namespace lockstep::data {
namespace {

/// The signature follows a user block, such as MATLAB's header, whose size is a power of two from 512 on.
bool is_hdf5(const std::string& path) {
  std::ifstream file = open_if_regular(path);
  std::string signature(8, '\0');
  for (std::streamoff at = 0; file.seekg(at).read(signature.data(), 8);
       at = std::max<std::streamoff>(512, 2 * at))
    if (signature == "\x89HDF\r\n\x1a\n") return true;
  return file_start(path, 4) == "\x89HDF";  // opening it reports the damage
}

}  // namespace

std::shared_ptr<const UnlabelledSamples> open_unlabelled_samples(const std::vector<std::string>& paths,
                                                                 const SampleSchema& known,
                                                                 const UnlabelledOptions& form) {
  std::error_code unknown;
  for (const std::string& path : paths) {
    if (!std::filesystem::exists(path, unknown))
      throw Error(Fault::data, "there is no file '" + path + "'", "check the path and the working directory");
    if (!std::filesystem::is_directory(path, unknown) && !std::filesystem::is_regular_file(path, unknown))
      expect_file(path, {.what = "the input"});
  }
  const auto open = is_hdf5(paths.front()) || is_numpy_file(paths.front()) ? open_unlabelled_arrays
                    : known.fact("table").empty()                          ? open_unlabelled_images
                                                                           : open_unlabelled_rows;
  if (open != open_unlabelled_arrays && form.settings.text("input_transform") != "none")
    throw Error(Fault::config, "data.input_transform is not applied to image files and tables",
                "store the inputs as arrays in an HDF5 or NumPy file");
  auto samples = open(paths, known, form);
  if (samples->size() > 0) return samples;
  throw Error(Fault::data, "'" + paths.front() + "' contains no samples", "check that it is the right file");
}

}  // namespace lockstep::data
