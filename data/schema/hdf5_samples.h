// A split of one or more HDF5 files as a single dataset. The files are opened, converted to the model's input
// format, then concatenated.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "data/schema/files/host_union.h"
#include "data/schema/split_tensors.h"

namespace lockstep::data {

/// One file's part of a split, or that of a run of files (data/schema/files/file_survey.h).
struct SplitPart {
  Hdf5File file;
  std::string group;  ///< its attributes are the metadata of the split
  std::vector<StoredTensor> tensors;
  std::vector<std::string> beside;           ///< names of the unused HDF5 datasets
  std::map<std::string, std::string> known;  ///< cached metadata that is queried for every part
  std::vector<FileRange> run = {};  ///< the files of a run, of which `file` is the first; empty for one file

  /// An attribute of the split, or else of the file; empty when absent.
  [[nodiscard]] std::string fact(const std::string& key) const;
};

/// The split in every file that has it. Throws Fault::data, naming the setting `split_key`, when none has.
/// `cache` must outlive the parts.
[[nodiscard]] std::vector<SplitPart> open_parts(const std::vector<std::string>& patterns,
                                                const std::string& split, const std::string& split_key,
                                                const WantedTensors& wanted, BlockCache& cache);

/// The concatenated samples of all parts.
class Hdf5Samples final : public Dataset {
 public:
  /// Throws Fault::data when the parts hold different tensors.
  Hdf5Samples(std::string split, std::unique_ptr<BlockCache> cache, std::vector<SplitPart> parts);

  /// Opens and converts a file like the parts. Called from several threads.
  using PartOpener = std::function<SplitPart(const std::string& path)>;
  /// From now on sample i is the file `paths[i]`, which is open only while it is read. The parts were a few
  /// of these files; read() throws Fault::data for a file that differs from them.
  void read_on_demand(std::vector<std::string> paths, PartOpener open);

  /// Collective, and so is read() until leave_hosts(). Meanwhile, this is the union of the hosts' samples.
  /// The stored statistics remain those of the first host.
  void join_hosts(const Hosts& hosts);
  void leave_hosts() { union_.reset(); }

  /// Sets inferred metadata, which overrides that of the files.
  void state(const std::string& key, const std::string& text) { found_[key] = text; }
  [[nodiscard]] const SplitPart& first_part() const noexcept { return parts_.front(); }
  /// Adds to notes(), ignoring duplicates and empty strings.
  void note(const std::string& sentence);

  [[nodiscard]] std::int64_t size() const noexcept override { return union_ ? union_->size() : size_; }
  [[nodiscard]] std::int64_t scan_limit() const noexcept override;
  [[nodiscard]] std::span<const TensorSpec> sample() const noexcept override { return tensors_; }
  [[nodiscard]] std::span<const FileRange> files() const noexcept override {
    return union_ ? union_->files() : ranges_;
  }
  [[nodiscard]] std::span<const std::string> notes() const noexcept override { return notes_; }
  void read(std::span<const std::int64_t> indices, SampleBuffers& into) const override;
  [[nodiscard]] std::string fact(std::string_view key) const override;
  [[nodiscard]] std::int64_t classes() const override;
  [[nodiscard]] std::string where(std::int64_t index) const override;

 private:
  void add(const SplitPart& part);
  void require_same_tensors(const SplitPart& part) const;
  void read_own(std::span<const std::int64_t> indices, SampleBuffers& into) const;
  void read_files(std::span<const std::int64_t> indices, SampleBuffers& into) const;
  [[nodiscard]] std::size_t file_of(std::int64_t index) const;
  void read_tensor(std::size_t tensor, std::span<const std::int64_t> indices, std::byte* into) const;

  std::string split_;
  std::unique_ptr<BlockCache> cache_;
  std::vector<TensorSpec> tensors_;
  std::vector<SplitPart> parts_;
  PartOpener open_;  ///< empty: parts_ are all the files
  std::vector<FileRange> ranges_;
  std::vector<std::int64_t> part_starts_;  ///< the first sample of each part
  std::int64_t size_ = 0;
  std::map<std::string, std::string, std::less<>> found_;
  std::vector<std::string> notes_;
  std::unique_ptr<HostUnion> union_;  ///< between join_hosts() and leave_hosts()
};

/// The number of classes according to the attribute `classes` or `class_names` of the file `path`; 0 if
/// unspecified. Throws Fault::data if `classes` is not an integer.
[[nodiscard]] std::int64_t stated_classes(const std::string& classes, const std::string& class_names,
                                          const std::string& path);

}  // namespace lockstep::data
