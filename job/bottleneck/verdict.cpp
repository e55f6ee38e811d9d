#include "job/bottleneck/verdict.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <functional>
#include <iterator>
#include <map>
#include <optional>
#include <utility>

#include "core/system/nvml.h"
#include "job/bottleneck/remedies.h"
#include "job/bottleneck/rule.h"

namespace lockstep::trainer {

namespace {

/// A rank is named if the others spend at most this fraction of its time on the cause.
constexpr double kOthersAtMost = 0.25;
/// AdamW on one CPU core takes about half of these. A GPU takes longer per tensor than per value.
constexpr double kUpdatePerValue_s = 12e-9, kGpuUpdatePerValue_s = 0.1e-9, kUpdatePerTensor_s = 100e-6;

/// A verdict lists at most kMostLines lines. Each must account for kLineShare of the time that the verdict
/// explains.
constexpr std::size_t kMostLines = 3;
constexpr double kLineShare = 0.10;

using Finding = std::optional<Verdict>;

class Diagnosis {
 public:
  Diagnosis(const Totals& totals, const JobFacts& facts) : totals_(totals), facts_(facts) {
    std::map<std::pair<std::string, std::uint64_t>, int> counts;
    for (std::size_t rank = 0; rank < ranks_.size(); ++rank)
      ++counts[{facts.hosts[rank], ranks_[rank].setup.core_set}];
    for (std::size_t rank = 0; rank < ranks_.size(); ++rank)
      sharers_.push_back(counts[{facts.hosts[rank], ranks_[rank].setup.core_set}]);
  }

  [[nodiscard]] Verdict verdict() const {
    const Finding unequal = unequal_batches();
    Finding best = largest_gain<Verdict>({threads(), data(), unequal ? unequal : slow_ranks(),
                                          communication(), checkpoints(), evaluation(), garbage(),
                                          optimizer(), other_code(), code_in_forward()});
    if (!best) best = stalls();
    Verdict verdict = best ? *best : without_cause();
    for (const std::string& setting : facts_.settings)
      verdict.observations.push_back(setting_advice(facts_, setting));
    return verdict;
  }

 private:
  using Measure = std::function<double(const RankTotals&)>;

  static Measure time_in(Activity activity) {
    return [activity](const RankTotals& rank) { return rank.seconds[activity]; };
  }
  [[nodiscard]] double share(double seconds) const { return seconds / totals_.seconds; }
  [[nodiscard]] double ms(double seconds) const { return 1e3 * seconds / totals_.steps; }
  /// Ranks whose waits cannot be measured all seem equally busy.
  [[nodiscard]] double removable_s(Activity activity) const {
    return facts_.knows_wait ? totals_.removable_s[activity]
                             : ranks_[rank_with_most(time_in(activity))].seconds[activity];
  }
  [[nodiscard]] bool reaches(double seconds, const Threshold& least) const {
    return least.is_reached(seconds, totals_.seconds, totals_.steps);
  }
  [[nodiscard]] double mean(const Measure& measure) const {
    double sum = 0;
    for (const RankTotals& rank : ranks_) sum += measure(rank);
    return sum / static_cast<double>(ranks_.size());
  }
  [[nodiscard]] std::size_t rank_with_most(const Measure& measure) const {
    return static_cast<std::size_t>(std::ranges::max_element(ranks_, {}, measure) - ranks_.begin());
  }
  /// The ranks whose measure exceeds `limit`.
  [[nodiscard]] std::vector<std::size_t> ranks_above(const Measure& measure, double limit) const {
    std::vector<std::size_t> found;
    for (std::size_t rank = 0; rank < ranks_.size(); ++rank)
      if (measure(ranks_[rank]) > limit) found.push_back(rank);
    return found;
  }
  [[nodiscard]] std::vector<std::size_t> ranks_in(Activity activity) const {
    const double most_s = ranks_[rank_with_most(time_in(activity))].seconds[activity];
    return ranks_above(time_in(activity), kOthersAtMost * most_s);
  }
  [[nodiscard]] bool lacks_cores(std::size_t rank, int threads) const {
    return ranks_[rank].setup.cores > 0 && sharers_[rank] * threads > ranks_[rank].setup.cores;
  }
  /// Ranks that outnumber their cores take turns. That looks like waiting, but no core is idle.
  [[nodiscard]] double turns_s() const {
    const std::size_t rank = rank_with_most(&RankTotals::preempted_s);
    return lacks_cores(rank, 1) ? ranks_[rank].preempted_s : 0;
  }

  /// Names the culprits in the verdict, and starts its text with them: "rank 1 on n2", "each rank".
  [[nodiscard]] Verdict blaming(const std::vector<std::size_t>& culprits, const char* cause,
                                double saved_s) const {
    Verdict verdict{.cause = cause, .gain = share(saved_s), .text = "each rank"};
    if (culprits.size() == ranks_.size()) return verdict;
    const std::string& host = facts_.hosts[culprits.front()];
    const bool one_host =
        std::ranges::all_of(culprits, [&](auto rank) { return facts_.hosts[rank] == host; });
    if (culprits.size() == 1) {
      verdict.rank = static_cast<int>(culprits.front());
      verdict.host = host;
      verdict.text = fmt::format("rank {} on {}", culprits.front(), host);
    } else if (one_host && std::ranges::count(facts_.hosts, host) == std::ssize(culprits)) {
      verdict.host = host;
      verdict.text = "each rank on " + host;
    } else {
      const std::span listed(culprits.data(), std::min<std::size_t>(culprits.size(), 8));
      verdict.text = fmt::format("each of the ranks {}{}", fmt::join(listed, ", "),
                                 listed.size() < culprits.size() ? ", ..." : "");
    }
    return verdict;
  }

  /// Returns the slowest of `lines` that account for a notable share of `explained_s`.
  [[nodiscard]] std::vector<SlowLine> notable(std::vector<SlowLine> lines, double explained_s) const {
    std::erase_if(lines, [&](const SlowLine& line) { return line.ms < kLineShare * ms(explained_s); });
    std::ranges::stable_sort(lines, std::greater(), &SlowLine::ms);
    lines.resize(std::min(lines.size(), kMostLines));
    return lines;
  }
  /// Returns the slow lines of an activity that takes `seconds`. On a GPU, only activities of the host have
  /// lines, because the line at which the host waits for the GPU is not the one that takes the time.
  [[nodiscard]] std::vector<SlowLine> lines_in(Activity activity, double seconds) const {
    using enum Activity;
    const bool on_host =
        activity == data || activity == other || activity == garbage || activity == checkpoint;
    if (facts_.gpu && !on_host) return {};
    return notable(totals_.lines.divide(activity, ms(seconds)), seconds);
  }
  /// Returns the slowest lines over several activities, for a verdict that blames no single activity.
  [[nodiscard]] std::vector<SlowLine> slowest_lines() const {
    std::vector<SlowLine> lines;
    for (const Activity activity : {Activity::data, Activity::forward, Activity::other})
      std::ranges::move(lines_in(activity, mean(time_in(activity))), std::back_inserter(lines));
    return notable(merge_repeats(lines), totals_.seconds);
  }

  /// Returns a verdict that blames `activity`. `does` describes it in the text, as in "evaluates". If the
  /// ranks spend the time in different steps, the cost exceeds the time of each rank.
  [[nodiscard]] Verdict spent_on(Activity activity, const char* cause, const char* does,
                                 std::optional<double> avoidable_s = {}) const {
    const double cost_s = avoidable_s.value_or(removable_s(activity));
    Verdict verdict = blaming(ranks_in(activity), cause, cost_s);
    verdict.text += fmt::format(" {}, which costs {:.1f} ms per step, of {:.1f} ms", does, ms(cost_s),
                                ms(totals_.seconds));
    verdict.lines = lines_in(activity, cost_s);
    return verdict;
  }

  [[nodiscard]] Finding data() const {
    if (!reaches(removable_s(Activity::data), threshold::kData)) return {};
    Verdict verdict = spent_on(Activity::data, "data", "waits for data");
    const RankTotals& worst = ranks_[rank_with_most(time_in(Activity::data))];
    const double step_s = worst.seconds.busy() - worst.seconds.apart() + worst.seconds[Activity::wait];
    verdict.remedy = data_remedy(facts_, worst.setup.workers, worst.seconds[Activity::data], step_s);
    return verdict;
  }

  [[nodiscard]] Finding checkpoints() const {
    if (!reaches(removable_s(Activity::checkpoint), threshold::kCheckpoints)) return {};
    Verdict verdict = spent_on(Activity::checkpoint, "checkpoints", "saves checkpoints");
    verdict.remedy = checkpoint_remedy(facts_, verdict.rank.has_value());
    return verdict;
  }

  [[nodiscard]] Finding evaluation() const {
    if (!reaches(removable_s(Activity::evaluation), threshold::kEvaluation)) return {};
    Verdict verdict = spent_on(Activity::evaluation, "evaluation", "evaluates");
    verdict.remedy = evaluation_remedy(facts_, verdict.rank.has_value());
    return verdict;
  }

  [[nodiscard]] Finding garbage() const {
    if (!reaches(removable_s(Activity::garbage), threshold::kGarbage)) return {};
    Verdict verdict = spent_on(Activity::garbage, "garbage_collection", "collects Python's garbage");
    verdict.remedy =
        "call gc.freeze() before training, and gc.collect() rarely and at the same step on all ranks";
    return verdict;
  }

  [[nodiscard]] Finding optimizer() const {
    const double ordinary_s = facts_.parameters * (facts_.gpu ? kGpuUpdatePerValue_s : kUpdatePerValue_s) +
                              facts_.tensors * kUpdatePerTensor_s;
    const double excess_s = removable_s(Activity::optimizer) - ordinary_s * totals_.steps - turns_s();
    if (facts_.parameters == 0 || !reaches(excess_s, threshold::kOptimizer)) return {};
    if (ranks_in(Activity::optimizer).size() < ranks_.size()) return {};  // see slow_ranks()
    Verdict verdict = spent_on(Activity::optimizer, "optimizer", "spends a long time in the optimizer",
                               excess_s + turns_s());
    verdict.remedy = "use a fused optimizer, or accumulate gradients so that it runs less often";
    return verdict;
  }

  [[nodiscard]] Finding other_code() const {
    const double everywhere_s =
        std::ranges::min(ranks_, {}, time_in(Activity::other)).seconds[Activity::other];
    if (!reaches(everywhere_s - turns_s(), threshold::kOtherCode) ||
        everywhere_s < 2 * kFixedCost_s * totals_.steps)
      return {};
    Verdict verdict =
        spent_on(Activity::other, "other", "runs code outside forward, backward and the optimizer");
    verdict.remedy = line_remedy(facts_, !verdict.lines.empty());
    if (facts_.knows_forward && facts_.knows_backward && (facts_.knows_wait || !verdict.lines.empty()))
      return verdict;
    return Verdict{.text = fmt::format("{:.0f} % of the time is in no known phase, and {} cannot be measured",
                                       100 * verdict.gain, unmeasured()),
                   .lines = facts_.gpu ? std::vector<SlowLine>() : verdict.lines};
  }

  /// Finds slow code outside the model that is measured as part of the forward pass. That pass lasts until
  /// backward(), so it may include a metric or the loading of the next batch.
  [[nodiscard]] Finding code_in_forward() const {
    if (facts_.gpu) return {};
    const double forward_s =
        std::ranges::min(ranks_, {}, time_in(Activity::forward)).seconds[Activity::forward];
    const std::vector<SlowLine> lines = notable(totals_.lines.outside_model(ms(forward_s)), totals_.seconds);
    double cost_s = 0;
    for (const SlowLine& line : lines) cost_s += line.ms * totals_.steps / 1e3;
    if (!reaches(cost_s, threshold::kOtherCode)) return {};
    return Verdict{.cause = "other",
                   .gain = share(cost_s),
                   .text = fmt::format("each rank runs code outside the model before backward, which costs "
                                       "{:.1f} ms per step, of {:.1f} ms",
                                       ms(cost_s), ms(totals_.seconds)),
                   .remedy = line_remedy(facts_, true),
                   .lines = lines};
  }

  [[nodiscard]] Finding communication() const {
    const double exposed_s = removable_s(Activity::wait);
    if (ranks_.size() == 1 || !facts_.knows_wait ||
        !reaches(exposed_s - turns_s(), threshold::kCommunication))
      return {};
    const int reductions = facts_.own_collectives ? 1 : facts_.reductions_per_step;  // one of them stays
    const double saved_s = reductions > 1 ? exposed_s - exposed_s / reductions : exposed_s;
    Verdict verdict{
        .cause = "communication",
        .gain = share(saved_s),
        .text = fmt::format("even the last rank waits for communication for {:.1f} ms per step, of {:.1f} ms",
                            ms(exposed_s), ms(totals_.seconds)),
        .remedy = communication_remedy(facts_, exposed_s / totals_.steps, totals_.seconds / totals_.steps)};
    if (reductions > 1) verdict.text += fmt::format("; {:.1f} ms of that can be avoided", ms(saved_s));
    if (!facts_.traffic.empty()) verdict.text += "; a step sends " + facts_.traffic;
    if (facts_.own_collectives) verdict.lines = lines_in(Activity::wait, exposed_s);
    return verdict;
  }

  [[nodiscard]] Finding unequal_batches() const {
    // With equal inputs, the slowest rank would take the mean time, which saves half of its lead or more.
    if (!reaches(totals_.unequal_s, threshold::kUnequalBatches) || totals_.unequal_s < totals_.stalls_s / 4)
      return {};
    const double mean_size = mean(&RankTotals::input_size);
    const double most = ranks_[rank_with_most(&RankTotals::input_size)].input_size;
    Verdict verdict{.cause = "unequal_batches",
                    .gain = share(totals_.unequal_s),
                    .text = "the size of the batches differs between the ranks of a step"};
    if (most > (1 + kFaultShare) * mean_size) {
      verdict = blaming(ranks_above(&RankTotals::input_size, (most + mean_size) / 2), "unequal_batches",
                        totals_.unequal_s);
      verdict.text += fmt::format(" gets batches of up to {:.2f} times the mean size", most / mean_size);
    }
    verdict.remedy = "divide the same samples equally among the ranks, and group sequences by their length";
    return verdict;
  }

  [[nodiscard]] Finding slow_ranks() const {
    if (!facts_.knows_wait) return {};  // a rank that waits for a slow one would seem to work longest
    const Measure work = [](const RankTotals& rank) { return rank.seconds.work(); };
    const RankTotals& slowest = ranks_[rank_with_most(work)];
    const RankTotals& fastest = *std::ranges::min_element(ranks_, {}, work);
    const std::vector<std::size_t> slow = ranks_above(work, (work(slowest) + work(fastest)) / 2);
    const RankTotals* next = &fastest;  // the slowest of the others
    for (std::size_t rank = 0; rank < ranks_.size(); ++rank)
      if (!std::ranges::binary_search(slow, rank) && work(ranks_[rank]) > work(*next)) next = &ranks_[rank];
    const double lead_s = work(slowest) - work(*next);
    const double preempted_s = std::max(0.0, slowest.preempted_s - next->preempted_s);
    const Threshold least = turns_s() > 0 ? threshold::kSlowRankOnSharedCores : threshold::kSlowRank;
    if (!reaches(turns_s() > 0 ? lead_s - preempted_s : lead_s, least)) return {};
    Verdict verdict = blaming(slow, "slow_rank", lead_s);
    if (!verdict.rank && !verdict.host.empty()) verdict.cause = "slow_host";
    verdict.text += fmt::format(" takes up to {:.1f} ms longer per step than the others, of {:.1f} ms",
                                ms(lead_s), ms(totals_.seconds));
    explain_lead(verdict, slowest, *next);
    return verdict;
  }

  void explain_lead(Verdict& verdict, const RankTotals& slow, const RankTotals& usual) const {
    const auto lead_in = [&](Activity activity) { return slow.seconds[activity] - usual.seconds[activity]; };
    const double half_s = (slow.seconds.work() - usual.seconds.work()) / 2;
    verdict.remedy = "check its host with `lockstep doctor`";
    const std::uint32_t throttling = totals_.throttling()[static_cast<std::size_t>(&slow - ranks_.data())];
    if (slow.preempted_s - usual.preempted_s > half_s) {
      verdict.text += ", because it waits for a core";
      verdict.remedy = "stop other programs on its cores, or check the launcher's binding";
    } else if (lead_in(Activity::other) > half_s && facts_.route == JobFacts::Route::script) {
      verdict.text += ", outside forward, backward and the optimizer";
      verdict.remedy =
          "look for work that only this rank does, such as logging, and do it less often or in a thread";
    } else if (throttling != 0) {
      verdict.text +=
          fmt::format("; its GPU is throttled ({})", fmt::join(throttling_names(throttling), ", "));
    } else {
      for (const auto& [activity, name] : {std::pair{Activity::forward, "forward"},
                                           {Activity::backward, "backward"},
                                           {Activity::optimizer, "the optimizer"}})
        if (lead_in(activity) > 1.5 * half_s) verdict.text += std::string(", mostly in ") + name;
    }
    if (slow.preempted_s - usual.preempted_s <= half_s)
      for (const Activity activity :
           {Activity::forward, Activity::backward, Activity::optimizer, Activity::other})
        if (lead_in(activity) > (activity == Activity::other ? 1 : 1.5) * half_s)
          verdict.lines = lines_in(activity, slow.seconds[activity]);
    for (SlowLine& line : verdict.lines) line.ms = std::min(line.ms, ms(verdict.gain * totals_.seconds));
    if (!facts_.balancing.empty()) verdict.remedy += ", or " + facts_.balancing;
  }

  [[nodiscard]] Finding stalls() const {
    if (!reaches(totals_.stalls_s - turns_s(), threshold::kStalls)) return {};
    return Verdict{
        .cause = "stalls",
        .gain = share(totals_.stalls_s),
        .text = fmt::format("some steps take much longer than others, but not always on the same rank: "
                            "{:.1f} ms per step, of {:.1f} ms",
                            ms(totals_.stalls_s), ms(totals_.seconds)),
        .remedy =
            "look for other programs on the hosts, for recompilation, and for occasional work "
            "in the model",
        .lines = slowest_lines()};
  }

  [[nodiscard]] Finding threads() const {
    const std::size_t rank = rank_with_most(&RankTotals::preempted_s);
    const RankSetup& setup = ranks_[rank].setup;
    const double preempted_s = ranks_[rank].preempted_s;
    if (setup.threads == 1 || !lacks_cores(rank, setup.threads) || !reaches(preempted_s, threshold::kThreads))
      return {};
    return Verdict{
        .cause = "threads",
        // Threads also spin while another one has no core. That looks like work, but varies between steps.
        .gain = share(std::max(preempted_s, totals_.jitter_s)),
        .text = fmt::format("{} threads of {} rank(s) share {} core(s) on {}; the gain is a rough estimate",
                            sharers_[rank] * setup.threads, sharers_[rank], setup.cores, facts_.hosts[rank]),
        .remedy = threads_remedy(facts_, std::max(1, setup.cores / sharers_[rank]))};
  }

  /// "data loading and forward"; empty if all phases are known.
  [[nodiscard]] std::string unmeasured() const {
    std::vector<std::string> names;
    if (!facts_.knows_data) names.emplace_back("data loading");
    if (!facts_.knows_forward) names.emplace_back("forward");
    if (!facts_.knows_backward) names.emplace_back("backward");
    if (!facts_.knows_wait) names.emplace_back("waiting for other ranks");
    return fmt::format("{}", fmt::join(names, " and "));
  }

  [[nodiscard]] Verdict without_cause() const {
    if (!facts_.knows_wait)
      return {.text = "no bottleneck was found, but " + unmeasured() + " cannot be measured",
              .lines = slowest_lines()};
    const double computing_s =
        mean([](const RankTotals& rank) { return rank.seconds.work() - rank.seconds[Activity::other]; });
    std::string text = fmt::format("forward, backward and the optimizer take {:.0f} % of the time",
                                   100 * share(computing_s));
    const bool take_turns = share(turns_s()) >= kFaultShare;
    const double busy_s = take_turns ? 0 : mean(&RankTotals::preempted_s), busy = share(busy_s);
    const bool is_busy = reaches(busy_s, threshold::kBusyCores);
    if (take_turns) text += "; there are more ranks than cores";
    if (is_busy)
      text += fmt::format("; data workers or other programs take {:.0f} % of the ranks' cores", 100 * busy);
    if (!facts_.settings.empty()) return {.cause = "settings", .text = text, .lines = slowest_lines()};
    constexpr const char* kRemedy = "stop those programs, or request a core for each thread and data worker";
    if (is_busy)
      return {.cause = "busy_cores", .gain = busy, .text = text, .remedy = kRemedy, .lines = slowest_lines()};
    return {.cause = "healthy", .gain = 0, .text = text, .lines = slowest_lines()};
  }

  const Totals& totals_;
  const JobFacts& facts_;
  const std::vector<RankTotals>& ranks_ = totals_.ranks;
  std::vector<int> sharers_;  ///< by rank: the ranks that may run on its cores, including itself
};

}  // namespace

Verdict verdict_on(const Totals& totals, const JobFacts& facts) {
  if (const auto rank = totals.failed_rank())
    return {.text = fmt::format("rank {} has stopped measuring; see the warning in its log", *rank)};
  if (totals.steps < kFewestDiagnosedSteps || totals.seconds <= 0)
    return {.text = "too few steps were measured"};
  return Diagnosis(totals, facts).verdict();
}

}  // namespace lockstep::trainer
