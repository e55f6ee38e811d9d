#include "comm/bench/bench_call.h"

#include <algorithm>
#include <array>
#include <utility>
#include <vector>

#include "core/vector/vector.h"

namespace lockstep::comm {

namespace {

using CallKind = BenchedCall::Kind;

bool has_chunks(CallKind kind) { return kind != CallKind::all_reduce && kind != CallKind::broadcast; }

}  // namespace

std::string_view name_of(BenchedCall::Kind kind) {
  constexpr std::array<std::string_view, 5> kCallNames{"all-reduce", "all-gather", "reduce-scatter",
                                                       "broadcast", "all-to-all"};
  return kCallNames.at(std::to_underlying(kind));
}

SizedCall::SizedCall(const BenchedCall& call, int rank, int ranks, std::int64_t elements)
    : call_(call),
      rank_(rank),
      ranks_(ranks),
      chunk_(std::max<std::int64_t>(has_chunks(call.kind) ? elements / ranks : elements, 1)),
      elements_(has_chunks(call.kind) ? ranks * chunk_ : chunk_),
      chunks_(even_chunks(rank_order(ranks), elements_)) {}

std::int64_t SizedCall::count() const noexcept { return chunk_; }

std::int64_t SizedCall::array_elements() const noexcept {
  return call_.kind == CallKind::all_to_all ? 2 * elements_ : elements_;
}

double SizedCall::bus_factor() const noexcept {
  const double others = (ranks_ - 1.0) / ranks_;
  if (call_.kind == CallKind::broadcast) return 1;
  return call_.kind == CallKind::all_reduce ? 2 * others : others;
}

void SizedCall::run(Collectives& collectives, FlatSpan data, Stream& stream) const {
  switch (call_.kind) {
    case CallKind::all_reduce:
      return collectives.sum(data, stream);
    case CallKind::all_gather:
      return collectives.all_gather(data, chunks_, stream);
    case CallKind::reduce_scatter:
      return collectives.reduce_scatter(data, chunks_, stream);
    case CallKind::broadcast:
      return collectives.broadcast(data, call_.root, stream);
    case CallKind::all_to_all:
      break;
  }
  // Each rank begins with its successor, so that the ranks do not all send to the same one first.
  std::vector<Send> sends;
  std::vector<Recv> receives;
  for (int distance = 1; distance < ranks_; ++distance) {
    const int to = (rank_ + distance) % ranks_, from = (rank_ + ranks_ - distance) % ranks_;
    sends.push_back({to, chunk(data, to)});
    receives.push_back({from, chunk(data, ranks_ + from)});
  }
  collectives.exchange(sends, receives, stream);
  vector::cast(chunk(data, rank_), chunk(data, ranks_ + rank_), stream);
}

std::int64_t SizedCall::count_wrong(const Pattern& pattern, FlatSpan data, bool scatters_to_start) const {
  if (call_.kind == CallKind::all_reduce) return pattern.count_wrong(data);
  if (call_.kind == CallKind::broadcast) return pattern.count_unlike(data, call_.root, 0);
  if (call_.kind == CallKind::reduce_scatter)
    return pattern.count_wrong(chunk(data, scatters_to_start ? 0 : rank_), rank_ * chunk_);
  std::int64_t wrong = 0;
  for (int from = 0; from < ranks_; ++from)
    wrong += call_.kind == CallKind::all_gather
                 ? pattern.count_unlike(chunk(data, from), from, from * chunk_)
                 : pattern.count_unlike(chunk(data, ranks_ + from), from, rank_ * chunk_);
  return wrong;
}

}  // namespace lockstep::comm
