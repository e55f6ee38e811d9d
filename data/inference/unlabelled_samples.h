// Inputs for inference: images, table rows or arrays without targets. They are converted to the storage
// format of the training samples.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "core/config/options.h"
#include "data/hdf5/writer.h"

namespace lockstep::data {

class SampleSchema;

/// The location of a sample.
struct Origin {
  std::string file;
  std::int64_t number = -1;  ///< position in the file (see numbered_by()); -1: the file is the sample
  std::string name = {};     ///< SampleOrigins::text(), if the sample has been imported or gathered
};

class UnlabelledSamples {
 public:
  virtual ~UnlabelledSamples() = default;
  [[nodiscard]] virtual std::int64_t size() const noexcept = 0;
  /// Writes one input in the format of SampleSchema::input(). Thread-safe. Throws Fault::data naming the
  /// sample.
  virtual void read(std::int64_t index, std::byte* into) const = 0;
  [[nodiscard]] virtual Origin origin(std::int64_t index) const = 0;
  /// "row" for tables (from 1, counting the header); "sample" for arrays (from 0); empty for one file per
  /// sample.
  [[nodiscard]] virtual std::string_view numbered_by() const noexcept = 0;
  /// Notes on conversions and assumptions.
  [[nodiscard]] virtual std::vector<std::string> notes() const { return {}; }
};

/// User options for reading the files.
struct UnlabelledOptions {
  Options settings;                ///< "data" section of the training config
  std::string split = "test";      ///< for HDF5 files that have splits
  std::string encoding = "auto";   ///< for tables; see TextFile
  std::string delimiter = "auto";  ///< see TableFormat
  std::string decimal = "auto";    ///< see TableFormat
  std::string trained_split = "train";
  /// repeat_import(), for files like those that the training data was imported from.
  std::function<Written(const std::vector<std::string>&, const std::string&, const std::string&,
                        const std::string&)>
      gather = {};
};

/// Opens one or more files or directories of the same kind: tables if the model was trained on a table,
/// otherwise images. HDF5 files are always accepted. Throws Fault::data naming a file that does not match the
/// training data.
[[nodiscard]] std::shared_ptr<const UnlabelledSamples> open_unlabelled_samples(
    const std::vector<std::string>& paths, const SampleSchema& known, const UnlabelledOptions& form);

/// One reader per input format, each in its own source file.
[[nodiscard]] std::shared_ptr<const UnlabelledSamples> open_unlabelled_images(
    const std::vector<std::string>& paths, const SampleSchema& known, const UnlabelledOptions& form);
[[nodiscard]] std::shared_ptr<const UnlabelledSamples> open_unlabelled_arrays(
    const std::vector<std::string>& paths, const SampleSchema& known, const UnlabelledOptions& form);
[[nodiscard]] std::shared_ptr<const UnlabelledSamples> open_unlabelled_rows(
    const std::vector<std::string>& paths, const SampleSchema& known, const UnlabelledOptions& form);

}  // namespace lockstep::data
