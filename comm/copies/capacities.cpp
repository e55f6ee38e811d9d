#include "comm/copies/capacities.h"

#include <algorithm>
#include <cassert>

#include "comm/copies/difference_format.h"
#include "comm/copies/shelf.h"

namespace lockstep::comm::copies {
namespace {

/// A code may be longer by 1 / kMargin. That suffices unless the learning rate is rising.
constexpr std::int64_t kMargin = 8, kAlignment = 16;
constexpr std::size_t kKeptEnds = 3;  // which bound the last two rounds

}  // namespace

std::int64_t Capacities::next(std::int64_t size) {
  Sequence& sequence = sequences_[size];
  std::int64_t part = sequence.parts++;
  if (sequence.period > 0) part -= ((part - sequence.known) / sequence.period + 1) * sequence.period;
  if (part < sequence.first || part >= sequence.known) return longest_code(size);
  const std::int64_t length = sequence.lengths.at(static_cast<std::size_t>(part - sequence.first));
  return std::min((length + length / kMargin + kAlignment - 1) / kAlignment * kAlignment, longest_code(size));
}

void Capacities::record(std::int64_t size, std::int64_t length) {
  sequences_.at(size).lengths.push_back(length);
}

void Capacities::Sequence::end_round(int open_rounds) {
  if (ends.empty()) ends.assign(kKeptEnds, 0);
  ends.pop_front();
  ends.push_back(parts);
  const std::int64_t latest = ends[2] - ends[1], previous = ends[1] - ends[0];
  // An evaluation or a shorter step changes one round, but not the period.
  if (latest > 0 && (period == 0 || latest == previous)) period = latest;
  idle_rounds = latest > 0 ? 0 : idle_rounds + 1;
  known = ends.at(kKeptEnds - 1 - static_cast<std::size_t>(open_rounds));
  assert(known <= first + std::ssize(lengths));
  for (; first < known - period; ++first) lengths.pop_front();
}

void Capacities::end_round(int open_rounds) {
  for (auto& [size, sequence] : sequences_) sequence.end_round(open_rounds);
  std::erase_if(sequences_, [](const auto& each) { return each.second.idle_rounds >= Shelf::kUnusedRounds; });
}

}  // namespace lockstep::comm::copies
