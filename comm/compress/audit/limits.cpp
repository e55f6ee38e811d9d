#include "comm/compress/audit/limits.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <array>

#include "comm/compress/auto/auto_choice.h"
#include "core/error.h"

namespace lockstep::comm::audit {
namespace {

constexpr std::size_t kExactLevel = 0, kEightBitLevel = 1, kTwoBitLevel = 3;
constexpr std::array<const char*, kAutoLevels.size()> kBitsOfLevel{"all", "8", "4", "2"};
/// How much the next coarser level multiplies the squared error of int8 and int4 (Max 1960), plus a tenth.
constexpr std::array<double, kTwoBitLevel> kGrowthFromLevel{0, 146, 12.7};
/// A block with a new zero is not rotated, and then two bits have only three values. Nor are the blocks of a
/// gradient that is mostly in a few rows. The sample misses those rows, and sees less than this.
constexpr double kLeastSeen = 0.5;
/// The steps before a moved tensor may return. Each further rest is twice as long.
constexpr std::int64_t kFirstTensorRest = 200;

}  // namespace

std::optional<std::size_t> level_of(std::string_view compressor) {
  const auto* const found = std::ranges::find(kAutoLevels, compressor);
  if (found == kAutoLevels.end()) return std::nullopt;
  return static_cast<std::size_t>(found - kAutoLevels.begin());
}

LimitNews Limits::resume(const TensorLevels& limits, std::int64_t step) {
  for (const auto& [name, limit] : limits) coarsest_[name] = limit;
  rests_.clear();
  Explanation exact;
  for (const auto& [name, limit] : coarsest_) {
    if (limit != kExactLevel) continue;
    begin_rest(name, step);
    exact.add(name, "they had too much error before the stop");
  }
  LimitNews news{.has_changed = !limits.empty()};
  explain(exact, news);
  return news;
}

LimitNews Limits::update(std::span<const Share> shares, std::int64_t step) {
  std::vector<Verdict> verdicts;
  for (const Share& share : shares) verdicts.push_back(evaluate(share, step));
  const TensorLevels before = coarsest_;
  retry_exact_tensors(step);

  // Apply the verdicts on which enough windows agree.
  Explanation moved, held;
  for (std::size_t i = 0; i < shares.size(); ++i) {
    const std::string& name = shares[i].name;
    const Verdict& verdict = verdicts[i];
    if (!is_agreed(name, verdict.limit)) continue;
    coarsest_[name] = verdict.limit;
    if (verdict.is_harmed) {
      moved_[name] = verdict.limit;
      begin_rest(name, step);
      votes_.erase(name);
      moved.add(name, verdict.reason);
    } else if (!verdict.reason.empty() && !explained_.contains(verdict.limit)) {
      held.add(name, verdict.reason);
    }
  }

  // Each move gets a note, but of the tensors that are held at a level, only the first ones do.
  LimitNews news{.has_changed = coarsest_ != before,
                 .is_harmed = std::ranges::any_of(verdicts, &Verdict::is_harmed)};
  explain(moved, news);
  explain(held, news);
  for (const std::string& name : held.names) explained_.insert(coarsest_.at(name));
  return news;
}

std::optional<std::int64_t> Limits::next_retry_step() const {
  std::optional<std::int64_t> first;
  for (const auto& [name, rest] : rests_) {
    if (coarsest_.at(name) == kExactLevel) first = std::min(first.value_or(rest.end_step), rest.end_step);
  }
  return first;
}

std::size_t Limits::measured_level(const Share& share) const {
  const std::size_t level = level_of(share.compressor).value_or(kExactLevel);
  if (level == kExactLevel || level >= rules_.levels || !coarsest_.contains(share.name)) {
    throw Error(Fault::internal,
                fmt::format("compress.name=auto has not sent '{}' with {}", share.name, share.compressor));
  }
  return level;
}

/// Returns the harm that `growth` times the squared errors would do at a level, or "".
std::string Limits::harm_at(const Share& share, std::size_t level, double growth) const {
  if (level != kTwoBitLevel) return harm(share, kLargestShare, growth);
  if (share.zeros > 0 || share.seen < kLeastSeen)
    return "gradients with zeros, or with a few large rows, would be too imprecise";
  return harm(share, rules_.two_bit_share, growth);
}

Limits::Verdict Limits::evaluate(const Share& share, std::int64_t step) const {
  const std::size_t level = measured_level(share);
  const std::string measured = harm_at(share, level, 1);
  if (!measured.empty()) return {.limit = level - 1, .reason = measured, .is_harmed = true};

  const auto rest = rests_.find(share.name);
  const bool is_resting = rest != rests_.end() && step < rest->second.end_step;
  if (level + 1 == rules_.levels || is_resting) return {.limit = level};

  const std::string predicted = harm_at(share, level + 1, kGrowthFromLevel.at(level));
  return {.limit = predicted.empty() ? level + 1 : level, .reason = predicted};
}

/// Counts a window that calls for a limit, and returns whether enough in a row have done so.
bool Limits::is_agreed(const std::string& name, std::size_t limit) {
  Vote& vote = votes_[name];
  vote = {.limit = limit, .windows = vote.limit == limit ? vote.windows + 1 : 1};
  return vote.windows >= kAgreeingWindows;
}

void Limits::begin_rest(const std::string& name, std::int64_t step) {
  Rest& rest = rests_[name];
  rest.steps = std::max(2 * rest.steps, kFirstTensorRest);
  rest.end_step = step + rest.steps;
}

/// An exact tensor has no error from which to predict, so it simply tries again after its rest.
void Limits::retry_exact_tensors(std::int64_t step) {
  for (const auto& [name, rest] : rests_) {
    std::size_t& limit = coarsest_.at(name);
    if (limit == kExactLevel && step >= rest.end_step) limit = kEightBitLevel;
  }
}

void Limits::Explanation::add(const std::string& name, const std::string& why) {
  if (names.empty()) reason = why;
  names.push_back(name);
}

void Limits::explain(const Explanation& explanation, LimitNews& news) const {
  if (explanation.names.empty()) return;
  std::set<std::string> bits;
  for (const std::string& name : explanation.names) bits.insert(kBitsOfLevel.at(coarsest_.at(name)));
  news.notes.push_back(
      fmt::format("compress.name=auto keeps {} bits for {}, and checks again later. With fewer, {}",
                  fmt::join(bits, " or "), listing(explanation.names), explanation.reason));
}

}  // namespace lockstep::comm::audit
