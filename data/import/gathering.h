// Gathers a tensor from many HDF5 datasets, in one file or several.
//
// A source is a path such as "/*/image", in which * stands for any part of one name. A match is a file
// together with the texts that the wildcards stand for; all sources of an import have the same matches. A
// source can also give one value for all samples of a match: a scalar dataset, an attribute ("/*@label"),
// the name that the first wildcard matched ("*"), or that of the file's directory ("*/").
#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "data/import/accounting.h"
#include "data/import/copy_sources.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

inline constexpr const char* kMatchedName = "*";
inline constexpr const char* kDirectoryName = "*/";

class Gathering {
 public:
  /// Whether the sources are more than datasets of a single file.
  [[nodiscard]] static bool is_needed(const std::vector<std::string>& files,
                                      const std::vector<std::string>& sources, const Options& settings);

  /// `settings` are the importer's. Throws Fault::data if nothing matches, and Fault::config if it is unclear
  /// whether a match is one sample.
  Gathering(std::vector<std::string> files, const std::vector<std::string>& sources, Options settings,
            SkippedInputs& skipped);

  /// Returns the rows of all matches as one tensor, which is fast to read in order from one thread. This
  /// object and `cache` must outlive it. Throws Fault::data if the matches differ in their shapes or units.
  [[nodiscard]] StoredTensor open(const std::string& source, const std::string& name,
                                  BlockCache& cache) const;

  [[nodiscard]] bool has_several_files() const noexcept { return files_.size() > 1; }
  /// The matches, in the order of their rows.
  [[nodiscard]] std::vector<ImportPart> parts() const;
  /// TimeSeries::starts: each match starts a series, unless it is one sample.
  [[nodiscard]] std::vector<bool> series_starts() const;
  [[nodiscard]] const std::vector<std::string>& notes() const noexcept { return notes_; }

 private:
  struct Match {
    std::size_t file = 0;
    std::vector<std::string> words;  ///< what the wildcards stand for
    std::int64_t first = 0, rows = 1;
    SplitKind split = SplitKind::train;
  };
  class GatheredRows;

  [[nodiscard]] static bool names_dataset(const std::string& source);
  /// Replaces the wildcards in order.
  [[nodiscard]] static std::string with_words(std::string source, const std::vector<std::string>& words);

  /// The path of `source` up to its last wildcard: the group or dataset that a match stands for.
  [[nodiscard]] static std::string matched_object(const Match& match, const std::string& source);
  [[nodiscard]] std::string name_of_match(const Match& match, const std::string& source) const;

  void find_matches(const Match& match, const std::string& source, std::size_t at, const std::string& parent,
                    std::vector<Match>& found, SkippedInputs& skipped) const;
  void skip_unpaired(const std::string& source, SkippedInputs& skipped) const;
  void choose_sample_axes(const std::vector<std::string>& sources, const std::string& lead);
  [[nodiscard]] std::size_t find_class_word() const;
  [[nodiscard]] std::string split_path(const Match& match, const std::vector<std::string>& sources) const;
  void assign_splits(const std::vector<std::string>& sources, SkippedInputs& skipped);
  [[nodiscard]] const Hdf5File& file_of(const Match& match) const;
  [[nodiscard]] bool is_constant(const std::string& source) const;
  [[nodiscard]] std::string constant_text(const Match& match, const std::string& source) const;
  [[nodiscard]] StoredTensor open_constant(const std::string& source, const std::string& name) const;
  [[nodiscard]] StoredTensor open_piece(const Match& match, const std::string& source,
                                        const std::string& name, BlockCache& cache) const;

  std::vector<std::string> files_;
  Options settings_;
  std::vector<Match> matches_;
  std::string lead_;            ///< the source with the most wildcards, which defines the matches
  std::size_t class_word_ = 0;  ///< the wildcard that the source "*" stands for: the first that is no split
  int sample_axes_ = 1;
  std::int64_t rows_ = 0, samples_per_row_ = 1;
  std::vector<std::string> notes_;
  mutable std::optional<Hdf5File> current_;
  mutable std::int64_t uses_ = 0;  ///< of file_of()
};

}  // namespace lockstep::data
