// The shards of all hosts (data/hosts.h) as one dataset, for code that inspects some samples before training.
// Each host reads its own samples, and all receive them.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "data/dataset.h"
#include "data/hosts.h"

namespace lockstep::data {

class HostUnion final : public Dataset {
 public:
  using Reader = std::function<void(std::span<const std::int64_t>, SampleBuffers&)>;
  /// Collective. The hosts' samples must have the same tensors. `own` and `hosts` must outlive the result.
  /// `read_own`, if given, replaces own.read().
  HostUnion(const Dataset& own, const Hosts& hosts, Reader read_own = {});

  /// Collective, with the same arguments on all ranks. All throw the error of any host.
  void read(std::span<const std::int64_t> indices, SampleBuffers& into) const override;
  [[nodiscard]] std::int64_t size() const noexcept override { return size_; }
  [[nodiscard]] std::span<const FileRange> files() const noexcept override { return files_; }
  [[nodiscard]] std::span<const TensorSpec> sample() const noexcept override { return own_.sample(); }
  [[nodiscard]] std::string fact(std::string_view key) const override { return own_.fact(key); }
  [[nodiscard]] std::int64_t classes() const override { return own_.classes(); }
  [[nodiscard]] std::string where(std::int64_t index) const override;

 private:
  /// What this host sends in read(): a mark, and then its values or its error.
  [[nodiscard]] std::string read_part(std::size_t tensor, std::span<const std::int64_t> indices) const;

  const Dataset& own_;
  const Hosts& hosts_;
  Reader read_own_;
  std::vector<FileRange> files_;
  std::vector<std::int64_t> starts_;  ///< the first sample of each host
  std::int64_t size_ = 0;
};

}  // namespace lockstep::data
