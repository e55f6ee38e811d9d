// Samples that a trained model is asked about: pictures, rows of tables, arrays, all without a target. They
// are read into the form in which the training data stores its own.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "core/config/options.h"

namespace lockstep::data {

class KnownSamples;

/// Where a sample lies.
struct Origin {
  std::string file;
  std::int64_t number = -1;  ///< in its file, as numbered_by() counts; -1: the file is the sample
};

class NewSamples {
 public:
  virtual ~NewSamples() = default;
  [[nodiscard]] virtual std::int64_t size() const noexcept = 0;
  /// Writes one input as KnownSamples::input() says. Thread-safe. Throws Fault::data naming it.
  virtual void read(std::int64_t index, std::byte* into) const = 0;
  [[nodiscard]] virtual Origin origin(std::int64_t index) const = 0;
  /// "row" of a table, from 1, names included; "sample" of an array, from 0; empty: a file each.
  [[nodiscard]] virtual std::string_view numbered_by() const noexcept = 0;
  /// Sentences on what was changed or assumed.
  [[nodiscard]] virtual std::vector<std::string> notes() const { return {}; }
};

/// What the user says about the files.
struct NewSamplesForm {
  Options settings;                ///< section "data" of the training
  std::string split = "test";      ///< of HDF5 files that have splits
  std::string encoding = "auto";   ///< of tables, as TextFile takes it
  std::string delimiter = "auto";  ///< as TableForm
  std::string decimal = "auto";    ///< as TableForm
};

/// Opens files and folders, at least one, of one kind: tables where the model learned from one, else
/// pictures; HDF5 files anywhere. Throws Fault::data naming the file that does not fit what the model learned
/// from.
[[nodiscard]] std::shared_ptr<const NewSamples> open_new_samples(const std::vector<std::string>& paths,
                                                                 const KnownSamples& known,
                                                                 const NewSamplesForm& form);

/// The kinds, each in its own file.
[[nodiscard]] std::shared_ptr<const NewSamples> new_pictures(const std::vector<std::string>& paths,
                                                             const KnownSamples& known,
                                                             const NewSamplesForm& form);
[[nodiscard]] std::shared_ptr<const NewSamples> new_arrays(const std::vector<std::string>& paths,
                                                           const KnownSamples& known,
                                                           const NewSamplesForm& form);
[[nodiscard]] std::shared_ptr<const NewSamples> new_rows(const std::vector<std::string>& paths,
                                                         const KnownSamples& known,
                                                         const NewSamplesForm& form);

}  // namespace lockstep::data
