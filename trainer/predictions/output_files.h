// The files that predictions are streamed to. Each gets its name in finish().
#pragma once

#include <cstdint>
#include <fstream>
#include <optional>
#include <string>
#include <vector>

#include "data/hdf5/hdf5_file.h"
#include "data/io/partial_file.h"
#include "trainer/predictions/prediction_writer.h"

namespace lockstep::trainer {

/// All methods throw Fault::data as soon as a write fails.
class TextOutput {
 public:
  explicit TextOutput(const std::string& path);
  void write(const std::string& text);
  void finish();

 private:
  void check() const;

  data::PartialFile partial_;
  std::ofstream file_;
};

/// An HDF5 file with the datasets that all predictions have: `file`, `row` or `sample`, and `class_names`.
class ArrayOutput {
 public:
  ArrayOutput(const std::string& path, const PredictionSpec& form);

  [[nodiscard]] data::Hdf5File& file() noexcept { return file_; }
  /// Records where the next sample came from, and returns its row.
  std::int64_t add(const data::Origin& origin);
  /// All arrays of file() must have been destroyed.
  void finish();

 private:
  void flush_origins();

  data::PartialFile partial_;
  data::Hdf5File file_;
  bool has_origins_;
  std::int64_t samples_, flushed_ = 0;
  std::vector<std::string> files_, names_;
  std::vector<std::int64_t> numbers_;
  std::optional<data::Hdf5Array> number_array_;
};

}  // namespace lockstep::trainer
