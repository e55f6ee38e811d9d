#include "job/saves/step_clock.h"

#include <fcntl.h>
#include <spdlog/fmt/fmt.h>
#include <unistd.h>

#include <algorithm>
#include <ctime>
#include <string>
#include <utility>

#include "core/system/input_file.h"

namespace lockstep::trainer::saves {
namespace {

constexpr const char* kClockPrefix = "clock-";
constexpr std::int64_t kSecond_ns = 1'000'000'000;
/// A clock is a ring of 2 MiB. At 1,000 steps per second, it covers six times the interval of the scans.
constexpr std::int64_t kMostTicks = 1 << 16;

std::int64_t time_by(clockid_t clock) {
  timespec now{};
  clock_gettime(clock, &now);
  return now.tv_sec * kSecond_ns + now.tv_nsec;
}

std::vector<Tick> read_ticks(const std::filesystem::path& file) {
  std::ifstream stream = open_if_regular(file);
  std::vector<Tick> ticks;
  for (Tick tick; stream.read(reinterpret_cast<char*>(&tick), sizeof tick);)
    if (tick.fine_ns != 0) ticks.push_back(tick);
  std::ranges::sort(ticks, {}, &Tick::step);
  return ticks;
}

/// Returns the last tick that `is_before`, or else the first one.
template <class Predicate>
const Tick& last_tick(const std::vector<Tick>& ticks, Predicate is_before) {
  const auto after = std::ranges::partition_point(ticks, is_before);
  return after == ticks.begin() ? *after : *std::prev(after);
}

}  // namespace

ClockWriter::ClockWriter(const std::filesystem::path& store, std::int64_t launch, int rank)
    : descriptor_(::open((store / fmt::format("{}{}-{}", kClockPrefix, launch, rank)).c_str(),
                         O_WRONLY | O_CREAT | O_CLOEXEC, 0600)) {}

ClockWriter::~ClockWriter() {
  if (descriptor_ >= 0) ::close(descriptor_);
}

void ClockWriter::tick(std::int64_t step, std::int64_t oldest) {
  const Tick tick{step, oldest, time_by(CLOCK_REALTIME_COARSE), time_by(CLOCK_REALTIME)};
  if (::pwrite(descriptor_, &tick, sizeof tick, ticks_ % kMostTicks * std::int64_t{sizeof tick}) > 0)
    ++ticks_;
}

StepClocks::StepClocks(const std::filesystem::path& store, std::int64_t launch) {
  std::int64_t last_end_ns = 0;
  for (const auto& file : directory_entries(store, fmt::format("{}{}-", kClockPrefix, launch))) {
    std::vector<Tick> ticks = read_ticks(file);
    const bool has_ended = !ticks.empty() && ticks.back().step == kEveryStep;
    last_end_ns = std::max(last_end_ns, has_ended ? ticks.back().fine_ns : kEveryStep);
    ended_ns_ = last_end_ns;
    // The first tick is the start of the launch.
    if (ticks.size() > (has_ended ? 2U : 1U)) ranks_.push_back(std::move(ticks));
  }
}

Moment StepClocks::moment_of(std::int64_t time_ns) const {
  // Some file systems store whole seconds.
  const std::int64_t latest_ns = time_ns % kSecond_ns == 0 ? time_ns + kSecond_ns : time_ns;
  Moment moment{kNoStep, kEveryStep, kNoStep};
  for (const std::vector<Tick>& ticks : ranks_) {
    if (latest_ns < ticks.front().coarse_ns) return {};
    const Tick& first =
        last_tick(ticks, [&](const Tick& each) { return each.step != kEveryStep && each.fine_ns < time_ns; });
    const Tick& last = last_tick(
        ticks, [&](const Tick& each) { return each.step != kEveryStep && each.coarse_ns <= latest_ns; });
    moment.step = std::max(moment.step, last.oldest);
    moment.first = std::min(moment.first, first.oldest);
    // A kill may have come between a later step and its tick.
    moment.last = std::max(moment.last, &last == &ticks.back() ? last.step + 1 : last.step);
  }
  return moment.is_known() ? moment : Moment{};
}

std::int64_t StepClocks::closed_step() const {
  if (ended_ns_ != kEveryStep) return kEveryStep;
  std::int64_t step = ranks_.empty() ? kNoStep : kEveryStep;
  for (const std::vector<Tick>& ticks : ranks_) step = std::min(step, ticks.back().oldest);
  return step;
}

bool StepClocks::has_ended_before(std::int64_t time_ns) const { return ended_ns_ < time_ns; }

void StepClocks::remove(const std::filesystem::path& store) {
  std::error_code ignored;
  for (const auto& file : directory_entries(store, kClockPrefix)) std::filesystem::remove(file, ignored);
}

}  // namespace lockstep::trainer::saves
