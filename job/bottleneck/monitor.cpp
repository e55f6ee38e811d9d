#include "job/bottleneck/monitor.h"

#include <algorithm>
#include <array>
#include <functional>
#include <span>

#include "comm/compress/trial.h"
#include "core/system/host_clock.h"
#include "core/system/nvml.h"

namespace lockstep::trainer {

namespace {

/// Bounds the memory of a rank that gets ahead of another, as under DistributedDataParallel.join().
constexpr std::size_t kMostPendingSteps = std::size_t{1} << 15;
/// The recent steps cover at least this much.
constexpr double kRecent_s = 20, kRecentSteps = 20;
constexpr double kFirstVerdict_s = 60;
/// A new verdict is announced once it has held for this long, so that one near a threshold does not flap.
constexpr double kHeld_s = 10;
/// They train like uncompressed gradients without further tuning.
constexpr const char* kSuggestedCompressors[] = {"bf16", "int8"};

Totals sum_of(const std::deque<Totals>& intervals) {
  Totals sum;
  for (const Totals& interval : intervals) sum += interval;
  return sum;
}

/// Evaluations and checkpoints are too rare for the recent steps to show what they cost.
Totals with_pauses_of(Totals recent, const Totals& whole) {
  if (whole.steps == 0) return recent;
  const double scale = recent.steps / whole.steps;
  for (const Activity pause : {Activity::evaluation, Activity::checkpoint}) {
    recent.seconds += scale * whole.removable_s[pause] - recent.removable_s[pause];
    recent.removable_s[pause] = scale * whole.removable_s[pause];
    recent.lines.places[pause] = whole.lines.places[pause];
    for (std::size_t rank = 0; rank < recent.ranks.size(); ++rank)
      recent.ranks[rank].seconds[pause] = scale * whole.ranks[rank].seconds[pause];
  }
  return recent;
}

StepPhases phases_of(const ByActivity<double>& seconds, double steps, const JobFacts& facts) {
  if (steps == 0) return {};
  double other_ms = 1e3 * (seconds[Activity::other] + seconds[Activity::garbage]) / steps;
  const auto phase = [&](Activity activity, bool known) {
    const double ms = 1e3 * seconds[activity] / steps;
    if (!known) other_ms += ms;
    return known ? ms : kNotRecorded;
  };
  return {.data = phase(Activity::data, facts.knows_data),
          .forward = phase(Activity::forward, facts.knows_forward),
          .backward = phase(Activity::backward, facts.knows_backward),
          .wait = phase(Activity::wait, facts.knows_wait),
          .optimizer = phase(Activity::optimizer, true),
          .other = other_ms};
}

ByActivity<double> mean_over_ranks(const Totals& totals) {
  ByActivity<double> mean;
  for (const RankTotals& rank : totals.ranks)
    for (std::size_t i = 0; i < kActivities; ++i)
      mean.values[i] += rank.seconds.values[i] / static_cast<double>(totals.ranks.size());
  return mean;
}

double waited_ms(double seconds, const Totals& totals, const JobFacts& facts) {
  return facts.knows_wait && totals.steps > 0 ? 1e3 * seconds / totals.steps : kNotRecorded;
}

/// With seconds per value. Empty if the trial fails, as for lack of memory or threads.
std::vector<JobFacts::Compressor> measured_compressors(int ranks) try {
  std::vector<JobFacts::Compressor> measured;
  for (const char* name : kSuggestedCompressors) {
    const comm::CompressorCost cost = comm::compressor_cost(name, ranks);
    measured.push_back({name, cost.seconds_per_value, cost.ratio});
  }
  return measured;
} catch (const std::exception&) {
  return {};
}

}  // namespace

Monitor::Monitor(comm::Control& control, const std::string& host)
    : control_(control), hosts_(control.gather(host)), began_s_(now_s()) {
  RankSetup at_start;
  probe_.measure(at_start, "");
}

void Monitor::add(const StepTimes& step) {
  pending_.push_back(step);
  if (pending_.size() <= kMostPendingSteps) return;
  pending_.pop_front();
  ++first_pending_;
}

Totals Monitor::exchange(RankSetup setup, const std::string& gpu, const std::optional<ObservedCode>& code) {
  probe_.measure(setup, gpu);
  std::array<std::int64_t, 2> bounds{first_pending_, -(first_pending_ + std::ssize(pending_))};
  control_.reduce(std::span<std::int64_t>(bounds),
                  [](auto left, auto right) { return std::max(left, right); });
  std::vector<StepTimes> steps;
  for (; first_pending_ < -bounds[1]; ++first_pending_, pending_.pop_front())
    if (first_pending_ >= bounds[0]) steps.push_back(pending_.front());

  Totals interval = combine_steps(steps, setup, control_);
  if (code) {
    interval.lines = combine_lines(code->lines, control_);
    settings_ = code->settings;
  }
  if (control_.rank() != 0) return interval;
  whole_ += interval;
  if (interval.steps > 0) recent_.push_back(interval);
  if (interval.failed_rank()) recent_.clear();  // no more steps will be combined
  while (!recent_.empty()) {
    const Totals sum = sum_of(recent_);
    if (sum.seconds - recent_.front().seconds < kRecent_s || sum.steps - recent_.front().steps < kRecentSteps)
      break;
    recent_.pop_front();
  }
  return interval;
}

Verdict Monitor::judge(const Totals& totals, JobFacts& facts) {
  facts.hosts = hosts_;
  facts.settings = settings_;
  Verdict verdict = verdict_on(totals, facts);
  // Compressors are not measured on a GPU, where the trial would disturb training, so none can be recommended
  // there.
  if (verdict.cause != "communication" || facts.gradient_values == 0 || facts.gpu) return verdict;
  if (!compressors_) compressors_ = measured_compressors(control_.size());
  facts.compressors = *compressors_;
  for (JobFacts::Compressor& each : facts.compressors) each.seconds *= facts.gradient_values;
  return verdict_on(totals, facts);
}

void Monitor::describe(LiveStatus& status, JobFacts facts) {
  Totals recent = sum_of(recent_);
  recent.ranks.resize(whole_.ranks.size());
  for (std::size_t rank = 0; rank < recent.ranks.size(); ++rank)
    recent.ranks[rank].setup = whole_.ranks[rank].setup;
  status.verdict = judge(with_pauses_of(recent, whole_), facts);
  const ByActivity<double> mean = mean_over_ranks(recent);
  status.phases_ms = phases_of(mean, recent.steps, facts);
  status.exposed_comm_ms = waited_ms(recent.removable_s[Activity::wait], recent, facts);
  if (recent.steps > 0) {
    status.step_ms = 1e3 * (mean.busy() - mean.apart() + mean[Activity::wait]) / recent.steps;
    status.evaluation_s = whole_.removable_s[Activity::evaluation];
    status.checkpoint_s = whole_.removable_s[Activity::checkpoint];
  }
  status.ranks.clear();
  const std::vector<std::uint32_t> throttling = recent.throttling();
  for (std::size_t rank = 0; rank < recent.ranks.size(); ++rank) {
    const RankTotals& own = recent.ranks[rank];
    status.ranks.push_back({static_cast<int>(rank), hosts_[rank], phases_of(own.seconds, recent.steps, facts),
                            waited_ms(own.caused_s, recent, facts)});
    if (const RankSetup& setup = own.setup; setup.gpu_utilisation >= 0)
      status.ranks.back().gpu = {static_cast<double>(setup.gpu_utilisation),
                                 throttling_names(throttling[rank])};
  }
}

std::string Monitor::announce(const Verdict& verdict) {
  const std::string key =
      verdict.cause + " " + std::to_string(verdict.rank.value_or(-1)) + " " + verdict.host;
  if (key != candidate_) candidate_since_s_ = whole_.seconds;
  candidate_ = key;
  const bool due = announced_.empty() ? std::max(whole_.seconds, now_s() - began_s_) >= kFirstVerdict_s &&
                                            whole_.steps >= kFewestDiagnosedSteps
                                      : key != announced_ && whole_.seconds - candidate_since_s_ >= kHeld_s;
  if (!due) return "";
  announced_ = key;
  return verdict_line(verdict);
}

RunDiagnosis Monitor::conclude(JobFacts facts) {
  RunDiagnosis diagnosis{.phases_ms = phases_of(mean_over_ranks(whole_), whole_.steps, facts),
                         .exposed_comm_ms = waited_ms(whole_.removable_s[Activity::wait], whole_, facts),
                         .verdict = judge(whole_, facts)};
  for (std::size_t rank = 0; rank < whole_.ranks.size(); ++rank)
    if (const RankTotals& own = whole_.ranks[rank]; own.caused_s > 0 && facts.knows_wait)
      diagnosis.stragglers.push_back(
          {static_cast<int>(rank), own.last_steps / whole_.steps, 1e3 * own.caused_s / whole_.steps});
  std::ranges::stable_sort(diagnosis.stragglers, std::greater(), &StragglerCost::cost_ms);
  diagnosis.stragglers.resize(std::min(diagnosis.stragglers.size(), RunDiagnosis::kMostStragglers));
  return diagnosis;
}

}  // namespace lockstep::trainer
