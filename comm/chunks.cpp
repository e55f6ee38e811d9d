#include "comm/chunks.h"

#include <algorithm>
#include <numeric>
#include <utility>

#include "comm/allreduce/fold.h"
#include "comm/allreduce/rows.h"

namespace lockstep::comm {

namespace {

/// Data that is to be added arrives in scratch memory, so long steps are split into rounds of about 8 MiB.
constexpr std::int64_t kScatterSegment = std::int64_t{1} << 21;

int peer_of(const RangeTo& message) { return message.to; }
int peer_of(const RangeFrom& message) { return message.from; }

template <class Message>
void append_or_extend(std::vector<Message>& messages, const Message& next) {
  if (next.range.count == 0) return;
  if (!messages.empty() && peer_of(messages.back()) == peer_of(next) &&
      messages.back().range.first + messages.back().range.count == next.range.first) {
    messages.back().range.count += next.range.count;
  } else {
    messages.push_back(next);
  }
}

/// Records the part that `rank` has in adding a partial sum of rank `from` to that of rank `to`.
void add_partial_sum(Round& step, int rank, int from, int to, Range range) {
  if (rank == from) append_or_extend(step.sends, {to, range});
  if (rank == to)
    append_or_extend(step.receives, {from, range, from < to ? Arrival::add_as_left : Arrival::add_as_right});
}

/// `elements` estimates what a rank receives in `step`, and is the same on all ranks.
void append_in_segments(Plan& plan, const Round& step, std::int64_t elements) {
  const int segments = static_cast<int>(elements / kScatterSegment) + 1;
  for (int i = 0; i < segments; ++i) {
    Round& round = plan.rounds.emplace_back();
    for (const RangeTo& each : step.sends) send(round, each.to, chunk_of(each.range, segments, i));
    for (const RangeFrom& each : step.receives)
      receive(round, each.from, chunk_of(each.range, segments, i), each.arrival);
  }
}

}  // namespace

int Chunks::index_of(int rank) const {
  return static_cast<int>(std::ranges::find(owners, rank) - owners.begin());
}

Range Chunks::range(int first, int count) const {
  const auto start = bounds.begin() + first;
  return {*start, start[count] - *start};
}

bool Chunks::regular() const {
  for (int i = 0; i < size(); ++i)
    if (owner(i) != i || range(i).count != range(0).count) return false;
  return true;
}

std::vector<int> rank_order(int ranks) {
  std::vector<int> owners(static_cast<std::size_t>(ranks));
  std::iota(owners.begin(), owners.end(), 0);
  return owners;
}

std::vector<int> halving_order(int ranks) {
  const Fold fold(0, ranks);
  std::vector<int> owners;
  for (int position = 0; position < fold.members; ++position) {
    int member = 0;
    for (int bit = 0; bit < fold.doublings; ++bit) member = 2 * member + (position >> bit) % 2;
    if (member < fold.extra) owners.push_back(2 * member);
    owners.push_back(fold.rank_of(member));
  }
  return owners;
}

Chunks even_chunks(std::vector<int> owners, std::int64_t count, std::int64_t unit) {
  Chunks chunks{std::move(owners), {}};
  for (int i = 0; i <= chunks.size(); ++i)
    chunks.bounds.push_back(chunk_of({0, count / unit}, chunks.size(), i).first * unit);
  return chunks;
}

/// A member (fold.h) is one rank or a pair. The lower rank of a pair keeps accumulating its own chunk, so
/// that no result has to be sent back to it.
Plan reduce_scatter_plan(int rank, const Chunks& chunks) {
  Plan plan;
  const std::int64_t count = chunks.bounds.back();
  if (count == 0) return plan;
  const Fold fold(rank, chunks.size());
  const auto member_of = [&](int each) { return each < 2 * fold.extra ? each / 2 : each - fold.extra; };
  const auto holder = [&](int member, int owner) {
    return member_of(owner) == member ? owner : fold.rank_of(member);
  };
  const int member = member_of(rank);
  if (fold.extra > 0) {
    Round step;
    for (int i = 0; i < chunks.size() && member < fold.extra; ++i) {
      const int to = holder(member, chunks.owner(i));
      add_partial_sum(step, rank, to ^ 1, to, chunks.range(i));
    }
    append_in_segments(plan, step, count);
  }
  for (int bit = 1; bit < fold.members; bit *= 2) {
    Round step;
    for (int i = 0; i < chunks.size(); ++i) {
      const int owner = chunks.owner(i), differing = member_of(owner) ^ member;
      if (differing % bit != 0) continue;  // sent in an earlier step
      const int keeper = member ^ (differing & bit);
      add_partial_sum(step, rank, holder(keeper ^ bit, owner), holder(keeper, owner), chunks.range(i));
    }
    append_in_segments(plan, step, count / bit / 2);
  }
  return plan;
}

Plan all_gather_plan(int rank, const Chunks& chunks) {
  Plan plan;
  const int ranks = chunks.size(), own = chunks.index_of(rank);
  for (int have = 1; have < ranks && chunks.bounds.back() > 0; have *= 2) {
    const int count = std::min(have, ranks - have), next = (own + have) % ranks;
    const auto ranges_from = [&](int first) {
      const int before_end = std::min(count, ranks - first);
      return std::vector{chunks.range(first, before_end), chunks.range(0, count - before_end)};
    };
    Round& round = plan.rounds.emplace_back();
    for (const Range& range : ranges_from(own))
      send(round, chunks.owner((own - have + ranks) % ranks), range);
    for (const Range& range : ranges_from(next)) receive(round, chunks.owner(next), range, Arrival::replace);
  }
  return plan;
}

}  // namespace lockstep::comm
