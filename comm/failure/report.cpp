#include "comm/failure/report.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cstddef>
#include <functional>
#include <map>
#include <string_view>
#include <utility>

#include "core/hash.h"

namespace lockstep::comm {

namespace {

std::string_view operation_name_of(const Position& position) { return position.name.data(); }

/// Where ranks may send different things in one operation, and one of them may take part in more than
/// another.
bool uneven(const Position& position) {
  return operation_name_of(position) == "exchange" || operation_name_of(position) == "recorded work";
}

bool takes_part(std::size_t rank, const Operation& operation) {
  const std::span<const int> group = operation.group;
  return group.empty() || std::binary_search(group.begin(), group.end(), static_cast<int>(rank));
}

/// What one of the two does not know cannot differ.
bool agree(std::int64_t one, std::int64_t other, std::int64_t unknown) {
  return one == unknown || other == unknown || one == other;
}

/// True when both say the same operation of the same sequence number.
bool same_operation(const Position& theirs, const Position& mine) {
  return theirs.sequence == mine.sequence && same_call(theirs, mine);
}

/// At the same number in something else.
bool differs(const std::optional<Position>& theirs, const Position& mine) {
  return theirs && theirs->sequence > 0 && theirs->sequence == mine.sequence && !same_call(*theirs, mine);
}

/// Behind, or at the same number in something else.
bool out_of_step(const Position& theirs, const Position& mine) {
  return theirs.sequence < mine.sequence || differs(theirs, mine);
}

std::string where(int rank, const std::optional<Position>& position, const Position& mine) {
  if (!position) return fmt::format("rank {} did not respond", rank);
  if (mine.sequence == 0) return fmt::format("rank {} is running", rank);
  if (position->sequence == 0) return fmt::format("rank {} has not started any operation", rank);
  if (position->sequence == mine.sequence && !same_operation(*position, mine)) {
    return fmt::format("rank {} calls another operation at this sequence: {}", rank, call_text(*position));
  }
  if (same_operation(*position, mine)) {
    return fmt::format("rank {} is {} the same operation", rank,
                       position->inside ? "in" : "done with its part of");
  }
  return fmt::format("rank {} {} sequence {} in {}", rank,
                     position->inside ? "is still at" : "has not advanced beyond", position->sequence,
                     operation_name_of(*position));
}

/// Its own record of the call tells more than the operation.
Position mine_of(const Expired& expired) {
  const auto own = expired.positions[static_cast<std::size_t>(expired.rank)];
  return own && own->sequence == expired.operation.sequence ? *own : position_in(expired.operation, true);
}

/// " (on n2, process 4711; in main: evaluate < run)", as far as it is known.
std::string whereabouts(const Expired& expired, int rank) {
  const std::string place = expired.places.contains(rank) ? expired.places.at(rank) : "";
  const std::string doing = expired.doing.contains(rank) ? expired.doing.at(rank) : "";
  if (place.empty() && doing.empty()) return {};
  return " (" + (place.empty() ? "" : "on " + place) + (place.empty() || doing.empty() ? "" : "; ") +
         (doing.empty() ? "" : "in " + doing) + ")";
}

std::string what_of(const Expired& expired) {
  const Operation& operation = expired.operation;
  std::string text = fmt::format("{} (sequence {}, ", operation.name, operation.sequence);
  if (operation.bucket >= 0) text += fmt::format("bucket {}, ", operation.bucket);
  const std::vector<int> missing = missing_ranks(expired);
  text += fmt::format("{} bytes)", operation.bytes);
  if (operation.sequence == 0) text = operation.name;  // not a collective
  text +=
      fmt::format(" waited {:.1f} s on rank {} for {}", expired.waited_s, expired.rank, rank_list(missing));
  const Position mine = mine_of(expired);
  for (std::size_t i = 0; i < std::min(missing.size(), kDescribedRanks); ++i) {
    const int rank = missing[i];
    text += (i == 0 ? ": " : "; ") + where(rank, expired.positions[static_cast<std::size_t>(rank)], mine) +
            whereabouts(expired, rank);
  }
  return text;
}

constexpr const char* kSameOrder =
    "all ranks must call the same collectives in the same order; check that they run the same program and "
    "config";

bool calls_differ(const Expired& expired) {
  const Position mine = mine_of(expired);
  for (std::size_t rank = 0; rank < expired.positions.size(); ++rank)
    if (differs(expired.positions[rank], mine)) return true;
  return false;
}

std::string hint_of(const Expired& expired) {
  return calls_differ(expired) ? kSameOrder
                               : "check that rank's log and host; if it is only slow, raise run.deadline_s";
}

/// "ranks 0 and 1 call ring all-reduce of 8 f32; rank 2 calls barrier of 2 u8", the larger groups first.
std::string who_calls_what(const Expired& expired) {
  const Position mine = mine_of(expired);
  std::map<std::string, std::vector<int>> callers;
  for (int rank = 0; rank < static_cast<int>(expired.positions.size()); ++rank) {
    const auto& at = rank == expired.rank ? mine : expired.positions[static_cast<std::size_t>(rank)];
    if (at && at->group == mine.group && at->sequence == mine.sequence)
      callers[call_text(*at)].push_back(rank);
  }
  std::vector<std::pair<std::string, std::vector<int>>> groups(callers.begin(), callers.end());
  std::ranges::stable_sort(groups, std::greater(), [](const auto& group) { return group.second.size(); });
  std::string text;
  for (const auto& [call, ranks] : groups) {
    text += fmt::format("{}{} {} {}", text.empty() ? "" : "; ", rank_list(ranks),
                        ranks.size() == 1 ? "calls" : "call", call);
  }
  return text;
}

}  // namespace

std::int64_t Position::count() const noexcept {
  return dtype < 0 ? bytes : bytes / static_cast<std::int64_t>(size_of(static_cast<Dtype>(dtype)));
}

Position position_in(const Operation& operation, bool inside, std::optional<Dtype> dtype) noexcept {
  Position position;
  const std::size_t length = std::min(operation.name.size(), position.name.size() - 1);
  std::copy_n(operation.name.begin(), length, position.name.begin());
  position.sequence = operation.sequence;
  position.bucket = operation.bucket;
  position.bytes = operation.bytes;
  position.inside = inside ? 1 : 0;
  if (!operation.group.empty()) position.group = operation.group.front();
  if (dtype) position.dtype = static_cast<std::int32_t>(*dtype);
  return position;
}

bool same_call(const Position& one, const Position& other) noexcept {
  if (one.group != other.group) return true;
  if (operation_name_of(one) != operation_name_of(other)) return false;
  return uneven(one) || (agree(one.bytes, other.bytes, 0) && agree(one.bucket, other.bucket, -1) &&
                         agree(one.dtype, other.dtype, -1));
}

int signature_of(const Position& position) noexcept {
  if (position.sequence == 0) return 0;  // a message by itself, in no collective
  std::uint64_t hash = 0;
  for (const char c : operation_name_of(position)) hash = mix(hash, static_cast<unsigned char>(c));
  if (!uneven(position)) {
    for (const std::int64_t each :
         {position.sequence, position.bytes, position.bucket, std::int64_t{position.dtype}})
      hash = mix(hash, static_cast<std::uint32_t>(each));
  }
  return static_cast<int>(hash & 0x7fff);
}

std::string call_text(const Position& position) {
  std::string text(operation_name_of(position));
  if (position.bytes > 0) {
    text += fmt::format(" of {} {}", position.count(),
                        position.dtype < 0 ? "bytes" : lockstep::name_of(static_cast<Dtype>(position.dtype)));
  }
  return position.bucket < 0 ? text : text + fmt::format(" (bucket {})", position.bucket);
}

RankPositions::RankPositions(std::initializer_list<std::optional<Position>> positions) {
  for (const std::optional<Position>& each : positions) set(size(), each);
}

std::optional<Position> RankPositions::operator[](std::size_t rank) const {
  if (rank >= size() || indices_[rank] == 0) return std::nullopt;
  return distinct_[indices_[rank] - 1];
}

void RankPositions::set(std::size_t rank, const std::optional<Position>& position) {
  if (rank >= size()) indices_.resize(rank + 1);
  indices_[rank] = 0;
  if (!position) return;
  const auto index = std::ranges::find(distinct_, *position) - distinct_.begin();
  if (index == std::ssize(distinct_)) distinct_.push_back(*position);
  indices_[rank] = static_cast<std::uint32_t>(index + 1);
}

std::string RankPositions::bytes() const {
  std::string text;
  const auto put = [&](const auto& value) {
    text.append(reinterpret_cast<const char*>(&value), sizeof value);
  };
  put(distinct_.size());
  std::ranges::for_each(distinct_, put);
  std::ranges::for_each(indices_, put);
  return text;
}

RankPositions RankPositions::from_bytes(const std::string& bytes) {
  std::size_t at = 0, distinct = 0;
  const auto take = [&](auto& value) { at += bytes.copy(reinterpret_cast<char*>(&value), sizeof value, at); };
  RankPositions positions;
  take(distinct);
  while (positions.distinct_.size() < distinct) take(positions.distinct_.emplace_back());
  while (at < bytes.size()) take(positions.indices_.emplace_back());
  return positions;
}

std::vector<int> missing_ranks(const Expired& expired) {
  const Position mine = mine_of(expired);
  std::vector<int> missing;
  for (std::size_t rank = 0; rank < expired.positions.size(); ++rank) {
    const std::optional<Position> theirs = expired.positions[rank];
    if (static_cast<int>(rank) == expired.rank) continue;
    const bool behind = theirs && takes_part(rank, expired.operation) && out_of_step(*theirs, mine);
    if (!theirs || behind) missing.push_back(static_cast<int>(rank));
  }
  if (missing.size() > kDescribedRanks) {
    std::ranges::stable_sort(missing, {}, [&](int rank) {
      const Position at =
          expired.positions[static_cast<std::size_t>(rank)].value_or(Position{.sequence = -1});
      return std::pair(at.sequence, at.inside);
    });
  }
  return missing.empty() ? expired.waiting_for : missing;
}

DeadlineExpired::DeadlineExpired(const Expired& expired)
    : Error(Fault::communication, what_of(expired), hint_of(expired)) {}

CallsDiffer::CallsDiffer(const Expired& expired)
    : Error(Fault::communication,
            fmt::format("ranks call different collectives at sequence {}: {}", expired.operation.sequence,
                        who_calls_what(expired)),
            kSameOrder) {}

Error failure_of(const Expired& expired) {
  if (calls_differ(expired)) return CallsDiffer(expired);
  return DeadlineExpired(expired);
}

std::string rank_list(const std::vector<int>& ranks) {
  constexpr std::size_t kNamed = 8;
  if (ranks.empty()) return "no rank";
  if (ranks.size() == 1) return fmt::format("rank {}", ranks[0]);
  const std::size_t listed = ranks.size() > kNamed ? kNamed : ranks.size() - 1;
  const std::string first =
      fmt::format("ranks {}", fmt::join(ranks.begin(), ranks.begin() + static_cast<long>(listed), ", "));
  if (ranks.size() > kNamed) return fmt::format("{} and {} more", first, ranks.size() - kNamed);
  return fmt::format("{} and {}", first, ranks.back());
}

}  // namespace lockstep::comm
