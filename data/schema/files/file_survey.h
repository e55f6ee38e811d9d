// The metadata of many data files, read once per job.
//
// A file's signature is a hash of all that decides how it is read, except for its numbers of rows. A run is a
// sequence of files with one signature. Only the first file of a run is examined, and the others are opened
// when their samples are read. A file that needs a closer look, such as one with unwritten rows, has no
// signature and is a run of its own.
#pragma once

#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

#include "data/hdf5/row_reader.h"

namespace lockstep::data {

/// Fewer files are simply opened.
inline constexpr std::size_t kFewestSurveyedFiles = 16;
/// The attributes of groups whose values are compared between files. Others, such as a date, may differ.
inline constexpr std::string_view kComparedAttributes[] = {"classes", "class_names", "mean",   "deviation",
                                                           "table",   "tokenizer",   "sources"};

/// Opens a file once, and returns its record, which other processes can use. `files` is the number of files
/// that share the memory for labels. An `earlier` record is returned if the file's size and time of
/// modification are unchanged. Errors are left to the code that opens the file later.
[[nodiscard]] std::string survey_file(const std::string& path, std::size_t files,
                                      const std::string& earlier = {});

/// Joins strings of any content, and splits them again. The result is empty for damaged input.
[[nodiscard]] std::string pack_records(const std::vector<std::string>& records);
[[nodiscard]] std::vector<std::string> unpack_records(std::string_view packed);

class FileSurvey : public std::enable_shared_from_this<FileSurvey> {
 public:
  /// While the result lives, find() returns it for `patterns`. `records` are those of `paths`.
  [[nodiscard]] static std::shared_ptr<const FileSurvey> publish(const std::vector<std::string>& patterns,
                                                                 std::vector<std::string> paths,
                                                                 const std::vector<std::string>& records);
  /// Null if there is none.
  [[nodiscard]] static std::shared_ptr<const FileSurvey> find(const std::vector<std::string>& patterns);
  /// Like find(), but surveys the files in this process if there are enough.
  [[nodiscard]] static std::shared_ptr<const FileSurvey> find_or_make(
      const std::vector<std::string>& patterns);

  [[nodiscard]] const std::vector<std::string>& paths() const noexcept { return paths_; }
  /// One file of each signature, and all files without one.
  [[nodiscard]] std::vector<std::string> distinct_paths() const;
  /// The index after the run that contains `file`.
  [[nodiscard]] std::size_t run_end(std::size_t file) const;
  /// The rows of an HDF5 dataset in a file with a signature; -1 unless it holds numbers or text labels.
  [[nodiscard]] std::int64_t rows(std::size_t file, const std::string& dataset) const;
  /// The text labels in an HDF5 dataset whose rows() are known.
  [[nodiscard]] std::vector<std::string> texts(std::size_t file, const std::string& dataset) const;
  /// Reads the rows of `dataset` in the files [first, end) of a run as one array. `cache` must outlive it.
  [[nodiscard]] std::unique_ptr<RowReader> join(std::size_t first, std::size_t end,
                                                const std::string& dataset, std::size_t row_bytes,
                                                BlockCache& cache) const;

  struct Array {
    std::uint64_t name_hash = 0;
    std::int64_t rows = 0;
    std::int64_t offset = -1;  ///< where the rows are stored as they are read; -1 if they need decoding
    std::string values = {};   ///< all rows, if they are small; texts are packed records
  };
  struct File {
    std::int64_t size = -1, modified_ns = 0;
    std::uint64_t signature = 0;
    std::vector<Array> arrays = {};
  };

 private:
  class JoinedRows;
  [[nodiscard]] const Array* array(std::size_t file, const std::string& dataset) const;

  std::vector<std::string> paths_;
  std::vector<File> files_;
};

}  // namespace lockstep::data
