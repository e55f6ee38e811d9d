// Control collectives. A reduction in rank order transposes its input: every rank receives one chunk from all
// ranks, reduces it, and the results are all-gathered. Bruck et al., IEEE TPDS 8(11), 1997.
#include <algorithm>
#include <cstdint>
#include <functional>
#include <new>
#include <stdexcept>
#include <utility>

#include "comm/collectives.h"
#include "core/error.h"
#include "core/system/host_name.h"

namespace lockstep::comm {

namespace {

template <class T>
std::vector<T> gather_all(Collectives& collectives, Stream& stream, std::span<T> mine) {
  std::vector<T> all(mine.size() * static_cast<std::size_t>(collectives.size()));
  collectives.gather(flat(mine), flat(std::span<T>(all)), stream);
  stream.synchronize();
  return all;
}

std::span<std::uint8_t> bytes_of(std::string& text) {
  return {reinterpret_cast<std::uint8_t*>(text.data()), text.size()};
}

/// Bytes that a reduction transposes at a time, whatever the number of ranks.
constexpr std::size_t kReducedBlockBytes = std::size_t{1} << 19;
/// Up to this size, one all-gather is cheaper than a transposition.
constexpr std::size_t kGatheredBytes = 64;

/// Sends to the rank `distance` below this one, and receives from the rank `distance` above it.
void shift_down(Collectives& collectives, Stream& stream, std::size_t distance, std::span<std::uint8_t> sent,
                std::span<std::uint8_t> received) {
  const int rank = collectives.rank(), ranks = collectives.size(), by = static_cast<int>(distance);
  const Send send{(rank - by + ranks) % ranks, flat(sent)};
  const Recv receive{(rank + by) % ranks, flat(received)};
  collectives.exchange({&send, 1}, {&receive, 1}, stream);
  stream.synchronize();
}

/// All-to-all. Chunk r of the result is what rank r had as this rank's chunk. `block` is padded with zeros.
std::vector<std::uint8_t> transposed_chunks(Collectives& collectives, Stream& stream,
                                            std::span<const std::uint8_t> block, std::size_t chunk) {
  const auto rank = static_cast<std::size_t>(collectives.rank());
  const auto ranks = static_cast<std::size_t>(collectives.size());
  // Chunk i has to move down by i ranks, and does so in one round per bit of i.
  std::vector<std::uint8_t> chunks(ranks * chunk), sent(ranks / 2 * chunk), received(sent.size());
  for (std::size_t to = 0; to * chunk < block.size(); ++to)
    std::copy_n(&block[to * chunk], std::min(chunk, block.size() - to * chunk),
                &chunks[(rank + ranks - to) % ranks * chunk]);
  for (std::size_t bit = 1; bit < ranks; bit *= 2) {
    std::size_t bytes = 0;
    for (std::size_t i = bit; i < ranks; i = (i + 1) | bit, bytes += chunk)
      std::copy_n(&chunks[i * chunk], chunk, &sent[bytes]);
    shift_down(collectives, stream, bit, std::span(sent).first(bytes), std::span(received).first(bytes));
    for (std::size_t i = bit, at = 0; i < ranks; i = (i + 1) | bit, at += chunk)
      std::copy_n(&received[at], chunk, &chunks[i * chunk]);
  }
  std::rotate(chunks.begin(), chunks.end() - static_cast<std::ptrdiff_t>(rank * chunk), chunks.end());
  return chunks;
}

}  // namespace

std::shared_ptr<const Schedule> low_latency_schedule() { return schedule_called("recursive_doubling"); }

Error current_error() {
  constexpr auto kMemoryHint =
      "use a smaller file, batch or model, or raise the memory limit (ulimit -v, Slurm's --mem)";
  try {
    throw;
  } catch (const Error& error) {
    return error;
  } catch (const std::bad_alloc&) {
    return {Fault::device, "out of memory", kMemoryHint};
  } catch (const std::length_error&) {  // a container that no memory could hold
    return {Fault::device, "out of memory", kMemoryHint};
  } catch (const std::exception& error) {
    return {Fault::internal, error.what(), "this is a bug in Lockstep: please report it"};
  }
}

Control::Control(std::unique_ptr<Collectives> collectives)
    : collectives_(std::move(collectives)),
      stream_(make_stream(Device{}, {.name = "control", .threads = 1})) {}

Control::Control(std::unique_ptr<Transport> transport)
    : Control(make_collectives(std::move(transport), low_latency_schedule())) {}

void Control::barrier() {
  collectives_->barrier(*stream_);
  stream_->synchronize();
}

void Control::reduce_bytes(std::span<std::byte> values, std::size_t element_bytes,
                           const std::function<void(void*, const void*, std::size_t)>& combine) {
  if (size() == 1 || values.empty()) return;
  const auto ranks = static_cast<std::size_t>(size());
  const std::span bytes(reinterpret_cast<std::uint8_t*>(values.data()), values.size());
  const auto reduced = [&](std::vector<std::uint8_t> by_rank) {
    const std::size_t chunk = by_rank.size() / ranks;
    for (std::size_t peer = 1; peer < ranks; ++peer)
      combine(by_rank.data(), &by_rank[peer * chunk], chunk / element_bytes);
    by_rank.resize(chunk);
    return by_rank;
  };
  if (bytes.size() <= kGatheredBytes) {
    std::ranges::copy(reduced(gather_all(*collectives_, *stream_, bytes)), bytes.begin());
    return;
  }
  // The transport does not compare the sizes of point-to-point messages in advance.
  if (std::ranges::count(gather(std::ssize(bytes)), std::ssize(bytes)) != size())
    throw Error(Fault::communication, "ranks reduce arrays of different lengths",
                "check that all ranks run the same program and config, and read the same files");
  const std::size_t row = ranks * element_bytes, most = std::max(row, kReducedBlockBytes / row * row);
  for (std::size_t first = 0; first < bytes.size(); first += most) {
    const auto block = bytes.subspan(first, std::min(most, bytes.size() - first));
    const std::size_t chunk = (block.size() + row - 1) / row * element_bytes;
    std::vector<std::uint8_t> own = reduced(transposed_chunks(*collectives_, *stream_, block, chunk));
    std::copy_n(gather_all(*collectives_, *stream_, std::span(own)).begin(), block.size(), block.begin());
  }
}

void Control::sum(std::span<double> values) { reduce(values, std::plus()); }

double Control::sum(double value) {
  sum(std::span(&value, 1));
  return value;
}

double Control::maximum(double value) {
  const std::vector<double> all = gather_all(*collectives_, *stream_, std::span(&value, 1));
  return *std::max_element(all.begin(), all.end());
}

std::vector<std::int64_t> Control::gather(std::int64_t value) {
  return gather_all(*collectives_, *stream_, std::span(&value, 1));
}

std::vector<std::string> Control::gather(const std::string& text) {
  const std::vector<std::int64_t> lengths = gather(static_cast<std::int64_t>(text.size()));
  const std::size_t ranks = lengths.size();
  const auto above = [&](std::size_t distance) {
    return (static_cast<std::size_t>(rank()) + distance) % ranks;
  };
  std::vector<std::size_t> starts(ranks + 1);  // in `joined`, which begins with this rank's text
  for (std::size_t i = 0; i < ranks; ++i)
    starts[i + 1] = starts[i] + static_cast<std::size_t>(lengths[above(i)]);
  std::string joined = text;
  joined.resize(starts.back());
  for (std::size_t have = 1; have < ranks; have *= 2) {
    const std::size_t more = std::min(have, ranks - have);
    shift_down(*collectives_, *stream_, have, bytes_of(joined).first(starts[more]),
               bytes_of(joined).subspan(starts[have], starts[have + more] - starts[have]));
  }
  std::vector<std::string> texts(ranks);
  for (std::size_t i = 0; i < ranks; ++i)
    texts[above(i)] = joined.substr(starts[i], starts[i + 1] - starts[i]);
  return texts;
}

std::vector<int> Control::ranks_where(bool condition) {
  std::uint8_t own = condition ? 1 : 0;
  const std::vector<std::uint8_t> all = gather_all(*collectives_, *stream_, std::span(&own, 1));
  std::vector<int> ranks;
  for (int peer = 0; peer < size(); ++peer)
    if (all[static_cast<std::size_t>(peer)] != 0) ranks.push_back(peer);
  return ranks;
}

std::string Control::broadcast(const std::string& text, int root) {
  auto length = static_cast<std::int64_t>(text.size());
  collectives_->broadcast(flat(std::span(&length, 1)), root, *stream_);
  stream_->synchronize();
  std::string everyones = rank() == root ? text : std::string(static_cast<std::size_t>(length), '\0');
  collectives_->broadcast(flat(bytes_of(everyones)), root, *stream_);
  stream_->synchronize();
  return everyones;
}

std::string Control::send(std::string text, int from, int to) {
  const auto length =
      static_cast<std::size_t>(maximum(rank() == from ? static_cast<double>(text.size()) : 0));
  text.resize(rank() == from || rank() == to ? length : 0);
  const Send sent{to, flat(bytes_of(text))};
  const Recv received{from, flat(bytes_of(text))};
  collectives_->exchange({&sent, rank() == from ? 1U : 0U}, {&received, rank() == to ? 1U : 0U}, *stream_);
  stream_->synchronize();
  return rank() == to ? text : "";
}

std::optional<SharedError> Control::first_error(const std::optional<Error>& own) {
  const int first = -static_cast<int>(maximum(own ? -rank() : -size()));
  if (first == size()) return std::nullopt;
  const Error sent = own.value_or(Error(Fault::internal, ""));
  const auto fault = static_cast<Fault>(std::stoi(broadcast(std::to_string(sent.exit_code()), first)));
  const std::string what = broadcast(sent.what(), first), hint = broadcast(sent.hint(), first);
  return SharedError({fault, what, hint}, first, broadcast(this_host(), first));
}

std::optional<SharedError> Control::try_on_all(const std::function<void()>& work) {
  std::optional<Error> own;
  try {
    work();
  } catch (const std::exception&) {
    own = current_error();
  }
  return first_error(own);
}

void Control::run_on_all(const std::function<void()>& work) {
  if (const auto error = try_on_all(work)) throw SharedError(*error);
}

}  // namespace lockstep::comm
