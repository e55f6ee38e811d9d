#include "trainer/builtin/scattered_part.h"

#include <algorithm>
#include <numeric>

#include <spdlog/fmt/fmt.h>

namespace lockstep::trainer {
namespace {

constexpr std::int64_t kScatterBlockBytes = 16 << 20;  ///< that a rank reads in a round
constexpr std::int64_t kScatterEpoch = -1;             ///< so that the permutation is that of no epoch

FlatSpan bytes_span(std::vector<std::byte>& bytes) {
  return {bytes.data(), std::ssize(bytes), Dtype::u8, Device{}};
}

}  // namespace

ScatteredPart::ScatteredPart(const data::Dataset& source, const data::Portion& shard,
                             const std::string& place, std::uint64_t seed, comm::Control& control)
    : source_(source),
      source_first_(shard.first),
      ranks_(control.size()),
      order_(seed, kScatterEpoch, shard.ranks > 0 ? shard.all : source.size()) {
  for (const data::TensorSpec& tensor : sample()) record_bytes_ += static_cast<std::int64_t>(tensor.bytes());
  const bool is_shard = shard.ranks > 0;
  const std::int64_t all = is_shard ? shard.all : source.size(),
                     own = (all - control.rank() + ranks_ - 1) / ranks_;
  control.run_on_all([&] {
    file_.emplace(place, std::vector<ScratchFiles::File>{{"samples", own * record_bytes_}});
  });

  const int index = is_shard ? shard.index : control.rank(), readers = is_shard ? shard.ranks : ranks_;
  std::vector<std::int64_t> next = control.gather(shard.first + source.size() * index / readers);
  const std::vector<std::int64_t> ends = control.gather(shard.first + source.size() * (index + 1) / readers);
  const std::int64_t block = 1 + kScatterBlockBytes / record_bytes_;
  const auto stream = make_stream(Device{}, {.name = "scatter"});
  while (next != ends) {
    std::vector<Range> blocks;
    for (std::size_t rank = 0; rank < next.size(); ++rank)
      next[rank] = blocks.emplace_back(Range{next[rank], std::min(next[rank] + block, ends[rank])}).end;
    scatter_round(blocks, control, *stream);
  }
  range_ = {source.files().front().path, 0, size()};
}

std::vector<ScatteredPart::Records> ScatteredPart::read_block(Range block) const {
  std::vector<std::int64_t> indices(static_cast<std::size_t>(block.end - block.first));
  std::iota(indices.begin(), indices.end(), block.first - source_first_);
  std::vector<std::vector<std::byte>> tensors;
  for (const data::TensorSpec& tensor : sample()) tensors.emplace_back(indices.size() * tensor.bytes());
  data::SampleBuffers buffers;
  for (std::vector<std::byte>& tensor : tensors) buffers.tensors.push_back(tensor.data());
  if (!indices.empty()) source_.read(indices, buffers);
  std::vector<Records> by_owner(static_cast<std::size_t>(ranks_));
  for (std::size_t row = 0; row < indices.size(); ++row) {
    Records& records = by_owner.begin()[owner_of(source_first_ + indices[row])];
    for (std::size_t tensor = 0; tensor < tensors.size(); ++tensor) {
      const auto values =
          std::span(tensors[tensor]).subspan(row * sample()[tensor].bytes(), sample()[tensor].bytes());
      records.insert(records.end(), values.begin(), values.end());
    }
  }
  return by_owner;
}

void ScatteredPart::scatter_round(const std::vector<Range>& blocks, comm::Control& control, Stream& stream) {
  const int rank = control.rank();
  std::vector<Records> outgoing, incoming(blocks.size());
  control.run_on_all([&] { outgoing = read_block(blocks.begin()[rank]); });
  std::int64_t offset = bytes();
  std::vector<comm::Send> sends;
  std::vector<comm::Recv> receives;
  for (int peer = 0; peer < ranks_; ++peer) {
    const std::int64_t before = bytes();
    for (std::int64_t origin = blocks.begin()[peer].first; origin < blocks.begin()[peer].end; ++origin)
      if (owner_of(origin) == rank) origins_.push_back(origin);
    Records &received = incoming.begin()[peer], &sent = outgoing.begin()[peer];
    if (peer == rank) {
      received = std::move(sent);
      continue;
    }
    received.resize(static_cast<std::size_t>(bytes() - before));
    if (!sent.empty()) sends.push_back({peer, bytes_span(sent)});
    if (!received.empty()) receives.push_back({peer, bytes_span(received)});
  }
  control.collectives().exchange(sends, receives, stream);
  stream.synchronize();
  control.run_on_all([&] {
    for (const Records& records : incoming) {
      file_->write(0, offset, records);
      offset += std::ssize(records);
    }
  });
}

void ScatteredPart::read(std::span<const std::int64_t> indices, data::SampleBuffers& into) const {
  for (std::size_t row = 0; row < indices.size(); ++row) {
    std::int64_t offset = indices[row] * record_bytes_;
    for (std::size_t tensor = 0; tensor < sample().size(); ++tensor) {
      const std::size_t count = sample()[tensor].bytes();
      if (into.tensors.at(tensor) != nullptr)
        file_->read(0, offset, {into.tensors[tensor] + row * count, count});
      offset += static_cast<std::int64_t>(count);
    }
  }
}

std::string ScatteredPart::where(std::int64_t index) const {
  const std::int64_t origin = origins_.at(static_cast<std::size_t>(index)), own = origin - source_first_;
  return own >= 0 && own < source_.size() ? source_.where(own)
                                          : fmt::format("sample {} of all shards", origin);
}

}  // namespace lockstep::trainer
