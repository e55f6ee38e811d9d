// The schedule of the audit, and what it reports, on exchanges with given results.
#include "comm/compress/audit/audit.h"

#include <gtest/gtest.h>

#include <deque>
#include <limits>
#include <numeric>
#include <thread>

#include "core/error.h"
#include "tests/comm/compress/audit_samples.h"

namespace lockstep::comm::audit::audit_test {
namespace {

using samples::Sums, samples::Tensor, samples::wave;
using Steps = std::vector<std::int64_t>;

/// Tensor "a" is lossy, and "bias" exact.
AuditedExchange int4_exchange(int fill_steps = 0) {
  return {.compresses = true,
          .fill_steps = fill_steps,
          .tensors = {{"a", "int4", {.error = 0.4}, fill_steps > 0}, {"bias", "none", {.error = 0.02}}}};
}

struct Training {
  Audit audit{{}};
  std::deque<Sums> pending;
  Steps audited, window_ends;
  std::vector<Share> shares;  ///< of the latest window

  explicit Training(const AuditedExchange& exchange = int4_exchange()) { restart(exchange); }

  void restart(const AuditedExchange& exchange) {
    audit.restart(exchange);
    pending.clear();
  }

  Training& run(int steps, const Tensor& tensor = {}) {
    for (int step = 0; step < steps; ++step) {
      const bool is_due = audit.is_due();
      if (is_due) {
        audited.push_back(audit.steps());
        pending.emplace_back(std::vector{tensor, {.name = "bias"}});
      }
      audit.end_step(is_due ? Sampled::on_host : Sampled::no);
      while (audit.has_ripe_audit()) evaluate();
    }
    return *this;
  }

  void evaluate() {
    const std::vector<Share> found = audit.evaluate(pending.at(0).buffer, pending.at(0).tensors);
    pending.pop_front();
    if (found.empty()) return;
    shares = found;
    window_ends.push_back(audit.steps());
  }
};

Steps steps_from(std::int64_t first, std::size_t count, const Steps& later = {}) {
  Steps steps(count);
  std::iota(steps.begin(), steps.end(), first);
  steps.insert(steps.end(), later.begin(), later.end());
  return steps;
}

TEST(Audit, three_windows_without_a_gap_follow_the_filling_and_then_every_seventh_step) {
  Training training(int4_exchange(8));
  EXPECT_EQ(training.run(70).audited, steps_from(0, 8 + 18, {28, 35, 42, 49, 56, 63}));
  EXPECT_EQ(training.window_ends, Steps({15, 21, 27, 65}));
  EXPECT_EQ(training.audit.evaluated(), 32);
}

TEST(Audit, an_exact_exchange_is_typical_and_never_audited) {
  Training training{AuditedExchange()};
  EXPECT_TRUE(training.audit.is_typical());
  EXPECT_EQ(training.run(20).audited, Steps());
}

TEST(Audit, a_step_is_typical_once_the_exchange_has_run_and_is_filled) {
  Training plain;
  EXPECT_FALSE(plain.audit.is_typical());
  EXPECT_TRUE(plain.run(1).audit.is_typical());
  plain.restart({.compresses = true});
  plain.audit.end_step(Sampled::no);
  EXPECT_FALSE(plain.audit.is_typical());
  Training normalised(int4_exchange(8));
  EXPECT_FALSE(normalised.run(7).audit.is_typical());
  EXPECT_TRUE(normalised.run(1).audit.is_typical());
}

TEST(Audit, the_running_rms_is_filled_again_only_if_it_was_lost) {
  Training training(int4_exchange(8));
  const auto filled_step_after = [&](const AuditedExchange& between) {
    training.run(100).restart(between);
    training.restart(int4_exchange(8));
    return training.audit.filled_step();
  };
  EXPECT_EQ(filled_step_after({.compresses = true}), 8);
  EXPECT_EQ(filled_step_after({.compresses = false}), 208);
  EXPECT_EQ(filled_step_after(int4_exchange()), 308);
  training.audit.forget_rms();
  EXPECT_EQ(filled_step_after({.compresses = true}), 408);
  EXPECT_EQ(training.audit.normalised(), std::set<std::string>{"a"});
}

TEST(Audit, a_hurried_window_has_no_gap) {
  Training training;
  training.run(58).audited.clear();
  training.audit.hurry();
  EXPECT_EQ(training.run(14).audited, steps_from(58, 6, {70}));
}

TEST(Audit, an_audit_is_ripe_a_step_later_or_three_on_a_gpu) {
  for (const auto& [sampled, delay] : {std::pair(Sampled::on_host, 1), std::pair(Sampled::on_gpu, 3)}) {
    Audit audit = Training().audit;
    audit.end_step(sampled);
    for (int step = 0; step < delay; ++step) {
      EXPECT_FALSE(audit.has_ripe_audit());
      audit.end_step(Sampled::no);
    }
    EXPECT_TRUE(audit.has_ripe_audit());
    audit.restart(int4_exchange());
    EXPECT_FALSE(audit.has_ripe_audit());
  }
}

TEST(Audit, a_window_has_only_its_own_audits_of_the_lossy_tensors) {
  Training training;
  training.run(6, {.decoded = wave(1, 0.5)}).run(1);
  ASSERT_EQ(training.shares.size(), 1U);
  EXPECT_EQ(training.shares[0].name, "a");
  EXPECT_EQ(training.shares[0].compressor, "int4");
  EXPECT_NEAR(training.shares[0].error, 0.2, 1e-12);
  EXPECT_EQ(training.run(6).shares.at(0).error, 0);
}

TEST(Audit, steps_with_nan_do_not_hide_an_error) {
  const Tensor spoilt{.exact = wave(std::numeric_limits<double>::quiet_NaN())};
  Training training;
  training.run(2, spoilt).run(3, {.decoded = wave(1, 0.5)}).run(60, spoilt);
  EXPECT_EQ(training.window_ends, Steps{7});
  EXPECT_NEAR(training.shares.at(0).error, 0.2, 1e-12);
  EXPECT_EQ(training.audit.failure(), "");
}

TEST(Audit, a_strike_samples_other_places_without_a_gap) {
  Training training;
  const Places places = training.run(28).audit.places();
  training.audited.clear();
  training.run(2, {.decoded = wave(2)});
  EXPECT_GT(training.audit.places().window, places.window);
  EXPECT_EQ(training.audit.places().seed, 30);
  EXPECT_EQ(training.run(10).audited, Steps({28, 30, 31, 32, 33, 35}));
  EXPECT_EQ(training.audit.failure(), "");
}

TEST(Audit, lasting_strikes_are_a_failure_unless_a_restart_separates_them) {
  const Tensor doubled{.decoded = wave(2)};
  Training training;
  training.run(4, doubled).restart(int4_exchange());
  EXPECT_EQ(training.run(4, doubled).audit.failure(), "");
  training.run(1, doubled).restart({});
  EXPECT_EQ(training.audit.failure(), "the decoded values of 'a' are far from the true mean");
}

TEST(Audit, all_ranks_learn_of_a_flag_and_of_different_replicas) {
  Audit audit({.ranks = 2});
  audit.restart(int4_exchange());
  Sums sums({{}});
  const auto evaluate = [&] {
    audit.end_step(Sampled::on_host);
    EXPECT_TRUE(audit.evaluate(sums.buffer, sums.tensors).empty());
  };
  for (const float flags : {2.0F, 0.0F, 1.0F}) {
    sums.buffer[0] = flags;
    evaluate();
    EXPECT_EQ(audit.any_flag(), flags > 0);
  }
  sums.buffer[1] = 1;
  evaluate();
  EXPECT_EQ(audit.failure(), kDifferentValues);
}

TEST(Audit, a_wrong_call_is_refused_and_changes_nothing) {
  Audit audit = Training().audit;
  const Sums known({{}}), unknown({{.name = "late"}});
  EXPECT_THROW(static_cast<void>(audit.evaluate(known.buffer, known.tensors)), Error);
  audit.end_step(Sampled::on_host);
  EXPECT_THROW(static_cast<void>(audit.evaluate(unknown.buffer, unknown.tensors)), Error);
  audit.include({.name = "late", .compressor = "int8"});
  EXPECT_TRUE(audit.evaluate(unknown.buffer, unknown.tensors).empty());
  EXPECT_EQ(audit.evaluated(), 1);
}

TEST(Audit, audits_run_side_by_side_and_may_change_their_thread_in_every_step) {
  const Tensor noisy{.decoded = wave(1, 0.25)};
  std::vector<Training> ranks(3);
  for (int step = 0; step < 20; ++step) {
    std::vector<std::jthread> threads;
    for (Training& rank : ranks) threads.emplace_back([&] { rank.run(1, noisy); });
  }
  const Training alone = Training().run(20, noisy);
  for (const Training& rank : ranks) {
    EXPECT_EQ(rank.window_ends, alone.window_ends);
    EXPECT_EQ(rank.shares.at(0).error, alone.shares.at(0).error);
  }
}

}  // namespace
}  // namespace lockstep::comm::audit::audit_test
