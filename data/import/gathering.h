// Gathers a tensor from many HDF5 datasets, in one file or several.
//
// A source is a path such as "/*/image", in which * stands for any part of one name. A match is a file
// together with the texts that the wildcards stand for; all sources of an import have the same matches. A
// source can also give one value for all samples of a match: a scalar dataset, an attribute ("/*@label"), or
// the name that the first wildcard matched ("*").
#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "data/schema/stored_tensor.h"
#include "data/split_names.h"

namespace lockstep::data {

class Gathering {
 public:
  /// Whether the sources are more than datasets of a single file.
  [[nodiscard]] static bool is_needed(const std::vector<std::string>& files,
                                      const std::vector<std::string>& sources, const Options& settings);

  /// `settings` are the importer's. Throws Fault::data if nothing matches, and Fault::config if it is unclear
  /// whether a match is one sample.
  Gathering(std::vector<std::string> files, const std::vector<std::string>& sources, Options settings);

  /// Returns the rows of all matches as one tensor, which is fast to read in order from one thread. This
  /// object and `cache` must outlive it. Throws Fault::data if the matches differ in their shapes or units.
  [[nodiscard]] StoredTensor open(const std::string& source, const std::string& name,
                                  BlockCache& cache) const;

  /// The split of each row: that of a matched name or a file's name, if the others include a training split.
  [[nodiscard]] const std::vector<SplitKind>& splits() const noexcept { return splits_; }
  /// TimeSeries::starts: each match starts a series, unless it is one sample.
  [[nodiscard]] std::vector<bool> series_starts() const;
  [[nodiscard]] const std::vector<std::string>& notes() const noexcept { return notes_; }

 private:
  struct Match {
    std::size_t file = 0;
    std::vector<std::string> words;  ///< what the wildcards stand for
    std::int64_t first = 0, rows = 1;
  };
  class GatheredRows;

  [[nodiscard]] static bool names_dataset(const std::string& source);
  /// Replaces the wildcards in order.
  [[nodiscard]] static std::string with_words(std::string source, const std::vector<std::string>& words);

  void find_matches(std::size_t file, const std::string& source, std::size_t at, const std::string& parent,
                    const std::vector<std::string>& words);
  void choose_sample_axes(const std::vector<std::string>& sources, const std::string& lead);
  void assign_splits(bool names_are_classes);
  [[nodiscard]] const Hdf5File& file_of(const Match& match) const;
  [[nodiscard]] bool is_constant(const std::string& source) const;
  [[nodiscard]] std::string constant_text(const Match& match, const std::string& source) const;
  [[nodiscard]] StoredTensor open_constant(const std::string& source, const std::string& name) const;
  [[nodiscard]] StoredTensor open_piece(const Match& match, const std::string& source,
                                        const std::string& name, BlockCache& cache) const;

  std::vector<std::string> files_;
  Options settings_;
  std::vector<Match> matches_;
  std::vector<SplitKind> splits_;
  std::size_t class_word_ = 0;  ///< the wildcard that the source "*" stands for: the first that is no split
  int sample_axes_ = 1;
  std::int64_t rows_ = 0, samples_per_row_ = 1;
  std::vector<std::string> incomplete_, notes_;  ///< the first are groups that lack the rest of a path
  mutable std::optional<Hdf5File> current_;
};

}  // namespace lockstep::data
