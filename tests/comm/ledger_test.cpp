// The ledger of a script's bytes, on given steps.
#include <gtest/gtest.h>

#include <atomic>
#include <thread>

#include "comm/ledger/run_traffic.h"
#include "comm/ledger/traffic_ledger.h"

namespace lockstep::comm::ledger_test {
namespace {

using Step = TrafficLedger::Step;
using Entries = std::vector<TrafficLedger::EntryId>;
using Sizes = std::map<std::string, double>;

/// Runs equal steps in which these sources send exact bytes.
void run(TrafficLedger& ledger, int steps, const Sizes& sizes, Step step = Step::counted) {
  for (int i = 0; i < steps; ++i) {
    for (const auto& [source, bytes] : sizes) ledger.add("gradients", source, {bytes, bytes});
    ledger.end_step(step);
  }
}

Sizes sent(const TrafficLedger& ledger) {
  Sizes sizes;
  const StepTraffic traffic = ledger.traffic();
  for (const SourceTraffic& each : traffic.sources()) sizes[each.source] = each.sent_bytes;
  return sizes;
}

TEST(TrafficLedger, a_source_counts_from_its_second_step_until_it_ceases) {
  TrafficLedger ledger;
  run(ledger, 1, {{"a", 8}, {"b", 4}, {"once", 100}});
  EXPECT_EQ(sent(ledger), Sizes());
  EXPECT_EQ(ledger.recurring_entries(), Entries());
  run(ledger, 1, {{"a", 8}, {"b", 4}});
  EXPECT_EQ(sent(ledger), Sizes({{"a", 8}, {"b", 4}}));
  run(ledger, 1, {}, Step::not_counted);
  run(ledger, 1, {{"a", 8}});
  EXPECT_EQ(sent(ledger), Sizes({{"a", 8}}));
}

TEST(TrafficLedger, a_source_has_the_median_of_its_last_three_steps) {
  TrafficLedger ledger;
  run(ledger, 1, {{"a", 1}});
  for (const auto& [bytes, median] : {std::pair(100, 1), {7, 7}, {9, 9}, {2, 7}}) {
    run(ledger, 1, {{"a", bytes}});
    EXPECT_EQ(sent(ledger).at("a"), median);
  }
}

TEST(TrafficLedger, a_periodic_source_is_spread_over_its_steps) {
  TrafficLedger ledger;
  for (int period = 0; period < 2; ++period) {
    run(ledger, 1, {{"a", 1}, {"rare", 40}});
    run(ledger, 3, {{"a", 1}});
  }
  EXPECT_EQ(sent(ledger).at("rare"), 10);
  EXPECT_EQ(ledger.traffic().sources().at(0).exact_bytes, 10);

  // Single counted steps show neither its absence nor another period.
  for (const Sizes& sizes : {Sizes{{"a", 1}}, Sizes{{"a", 1}, {"rare", 40}}}) {
    run(ledger, 20, {}, Step::not_counted);
    run(ledger, 1, sizes);
    EXPECT_EQ(sent(ledger).at("rare"), 10);
  }
  run(ledger, 4, {{"a", 1}});
  EXPECT_FALSE(sent(ledger).contains("rare"));
}

TEST(TrafficLedger, steps_that_are_not_counted_or_have_no_bytes_change_nothing) {
  TrafficLedger ledger;
  run(ledger, 2, {{"a", 8}});
  run(ledger, 3, {{"b", 0}});
  run(ledger, 3, {{"b", 5}}, Step::not_counted);
  EXPECT_EQ(sent(ledger), Sizes({{"a", 8}}));
}

TEST(TrafficLedger, an_entry_can_change_after_its_step_until_it_is_dropped) {
  TrafficLedger ledger;
  Entries entries;
  for (int step = 0; step < 4; ++step) {
    entries.push_back(ledger.add("weights", "a", {.exact = 60}));
    EXPECT_EQ(ledger.add("weights", "a", {.exact = 40}), entries.back());
    EXPECT_EQ(ledger.end_step(Step::counted), step < 3 ? Entries() : Entries{entries.front()});
  }
  EXPECT_EQ(ledger.recurring_entries(), Entries(entries.begin() + 1, entries.end()));
  for (const TrafficLedger::EntryId entry : entries) {
    ledger.add_counted(entry, 50);
    ledger.set_share(entry, 0.5);
  }
  EXPECT_EQ(ledger.traffic().share(), 0.25);
  const Entries ignored{ledger.add("weights", "a", {.exact = 1})};
  EXPECT_EQ(ledger.end_step(Step::not_counted), ignored);
}

TEST(TrafficLedger, news_follow_only_a_change_of_over_a_tenth) {
  TrafficLedger ledger;
  const auto news_at = [&](double counted) {
    for (int step = 0; step < 3; ++step) {
      ledger.add("gradients", "DDP", {.exact = 1e7, .counted = counted});
      ledger.end_step(Step::counted);
    }
    return ledger.news("int4");
  };
  EXPECT_EQ(ledger.news("int4"), "");
  EXPECT_FALSE(ledger.has_reported());
  EXPECT_EQ(news_at(1.234e6), "int4 sends 12.3 % of the bytes of an exact step: gradients 1.23 MB (DDP)");
  EXPECT_TRUE(ledger.has_reported());
  EXPECT_EQ(news_at(1.35e6), "");
  EXPECT_NE(news_at(1.4e6), "");
}

TEST(TrafficLedger, equal_sources_keep_the_order_of_their_first_calls) {
  TrafficLedger ledger;
  for (int step = 0; step < 2; ++step) {
    for (const char* source : {"b", "c", "a"}) ledger.add("other", source, {1, 1});
    ledger.end_step(Step::counted);
  }
  EXPECT_EQ(ledger.traffic().text(), "other 3 bytes (largest: b)");
}

TEST(TrafficLedger, threads_add_and_read_at_once_and_lose_no_bytes) {
  constexpr int kThreads = 4, kCalls = 200;
  TrafficLedger ledger;
  for (int step = 0; step < 3; ++step) {
    std::vector<std::jthread> threads;
    for (int thread = 0; thread < kThreads; ++thread) {
      threads.emplace_back([&] {
        for (int call = 0; call < kCalls; ++call) {
          const TrafficLedger::EntryId entry = ledger.add("gradients", "a", {.exact = 4});
          ledger.add_counted(entry, 2);
          ledger.set_share(entry, 0.5);
          EXPECT_LE(ledger.traffic().share(), 0.25);
        }
      });
    }
    threads.clear();
    ledger.end_step(Step::counted);
  }
  EXPECT_EQ(sent(ledger).at("a"), kThreads * kCalls);
}

TEST(TrafficLedger, a_thread_may_change_entries_while_steps_end) {
  TrafficLedger ledger;
  std::atomic<TrafficLedger::EntryId> latest = ledger.add("gradients", "a", {});
  std::jthread transfers([&] {
    for (int call = 0; call < 500; ++call) {
      ledger.add_counted(latest, 1);
      ledger.set_share(latest, 0.5);
      static_cast<void>(ledger.news("int4"));
    }
  });
  for (int step = 0; step < 500; ++step) {
    latest = ledger.add("gradients", "a", {.exact = 4});
    ledger.end_step(Step::counted);
    EXPECT_EQ(ledger.recurring_entries().empty(), step == 0);
    static_cast<void>(ledger.has_reported());
  }
  transfers.join();
  EXPECT_EQ(ledger.traffic().sources().at(0).exact_bytes, 4);
}

TEST(StepTraffic, lists_the_kinds_that_matter_with_their_largest_source) {
  const StepTraffic traffic({{"weights", "gather", 0, 5e12},
                             {"other", "loss", 0, 4},
                             {"gradients", "DDP", 0, 3e12},
                             {"gradients", "own", 0, 4e12}});
  EXPECT_EQ(traffic.text(), "gradients 7e+03 GB (largest: own), weights 5e+03 GB (gather)");
  EXPECT_EQ(traffic.sources().front().source, "gather");
  EXPECT_EQ(traffic.share(), 0);
  EXPECT_EQ(StepTraffic({{"other", "a", 1, 0}}).text(), "other 0 bytes (a)");
}

TEST(StepTraffic, a_source_is_the_only_one_if_the_others_are_negligible) {
  EXPECT_TRUE(StepTraffic({}).is_only("a"));
  EXPECT_TRUE(StepTraffic({{"gradients", "a", 0, 99}, {"other", "b", 0, 1}}).is_only("a"));
  EXPECT_FALSE(StepTraffic({{"gradients", "a", 0, 97}, {"other", "b", 0, 3}}).is_only("a"));
}

/// A run whose steps compute for 0.1 s, on a link of 1,000 bytes per second.
class TimedRun {
 public:
  explicit TimedRun(const TrafficTotals& earlier = {}) : traffic_(earlier) {}

  void make_steps(int count, double sent_bytes, double further_s = 0) {
    for (int each = 0; each < count; ++each) {
      traffic_.add(1000, sent_bytes);
      traffic_.end_step(sent_bytes < 250 ? "int4" : "int8");
      traffic_.set_duration(++step_, 0.1 + sent_bytes / 1000 + further_s);
      if (knows_waits) traffic_.set_wait(step_, sent_bytes / 1000);
    }
  }
  [[nodiscard]] TrafficTotals totals() const { return traffic_.totals(); }

  bool knows_waits = true;

 private:
  RunTraffic traffic_;
  std::int64_t step_ = 0;
};

TEST(RunTraffic, the_time_saved_ignores_the_start_and_evaluations) {
  TimedRun run;
  run.make_steps(2, 1000, 30);
  run.make_steps(4, 1000);
  run.make_steps(1, 250, 60);
  run.make_steps(93, 250);
  const TrafficTotals totals = run.totals();
  EXPECT_NEAR(totals.saved_s.value_or(0), 94 * 0.75, 1e-9);
  EXPECT_EQ(totals.text(), "sent 29.5 kB instead of 100 kB (29.5 %), which has saved an estimated 70.5 s");
  EXPECT_EQ(totals.steady_text(), "in the last 25 steps, int8 sends 25 % of the bytes");
}

TEST(RunTraffic, slow_computation_in_the_exact_steps_is_no_gain_if_the_waits_are_known) {
  for (const bool knows_waits : {true, false}) {
    TimedRun run;
    run.knows_waits = knows_waits;
    run.make_steps(6, 1000, 0.75);
    run.make_steps(100, 250);
    EXPECT_NEAR(run.totals().saved_s.value_or(0), knows_waits ? 75 : 150, 1e-6);
  }
}

TEST(RunTraffic, the_probes_in_an_exact_step_are_a_cost_and_no_gain) {
  TimedRun run;
  run.make_steps(2, 1000);
  run.make_steps(1, 1800);
  run.make_steps(100, 250);
  EXPECT_NEAR(run.totals().saved_s.value_or(0), 75 - 0.8, 1e-6);
}

TEST(RunTraffic, the_steady_steps_have_one_level) {
  TimedRun run;
  run.make_steps(90, 250);
  run.make_steps(10, 125);
  EXPECT_EQ(run.totals().steady_text(), "in the last 10 steps, int4 sends 12.5 % of the bytes");
}

TEST(RunTraffic, slower_steps_are_reported_as_a_cost) {
  TimedRun run;
  run.make_steps(8, 1000);
  run.make_steps(10, 500, 1.5);
  EXPECT_TRUE(run.totals().text().ends_with("which has cost an estimated 10.0 s"));
}

TEST(RunTraffic, a_resumed_launch_continues_the_totals_and_the_estimate) {
  TimedRun first;
  first.make_steps(5000, 250);
  EXPECT_TRUE(first.totals().text().ends_with("no exact step was timed for comparison"));
  TimedRun second(first.totals());
  second.make_steps(4, 1000);
  second.make_steps(10, 250);
  TimedRun third(second.totals());
  third.make_steps(10, 250);
  EXPECT_EQ(third.totals().exact_bytes, 5024 * 1000);
  EXPECT_NEAR(third.totals().saved_s.value_or(0), 5020 * 0.75, 1e-6);
}

TEST(RunTraffic, an_exact_run_claims_nothing) {
  TimedRun run;
  run.make_steps(1, 1500);  // with a probe
  run.make_steps(9, 1000);
  EXPECT_EQ(run.totals().text(), "sent 10.5 kB, where an exact run sends 10 kB");
  EXPECT_FALSE(run.totals().saved_s.has_value());
}

}  // namespace
}  // namespace lockstep::comm::ledger_test
