// Judgements on ranks, cores, signals, GPUs and their speed, from measured values.
#include <gtest/gtest.h>

#include <csignal>

#include "analysis/doctor/gpus.h"
#include "analysis/doctor/process.h"
#include "analysis/doctor/speed.h"
#include "tests/analysis/doctor/places.h"
#include "tests/support/tiny_run.h"

namespace lockstep::doctor::ranks_test {
namespace {

const Places kTwoNodes = places_of({"n1", "n1", "n2", "n2"});

TEST(JudgeRanks, as_many_as_were_started_are_fine) {
  EXPECT_EQ(assess_ranks({.launcher = Launcher::srun, .ranks = 4}, kTwoNodes).state, State::ok);
  EXPECT_EQ(assess_ranks({}, places_of({"desk"})).state, State::ok);
}

TEST(JudgeRanks, singletons_are_named_with_the_way_to_start_them) {
  const Finding slurm = assess_ranks({.launcher = Launcher::srun, .ranks = 4}, places_of({"n1"}));
  EXPECT_EQ(slurm.state, State::bad);
  EXPECT_EQ(slurm.value, "MPI sees 1 rank(s)");
  EXPECT_PRED2(holds, slurm.limit, "4 started by srun");
  EXPECT_PRED2(holds, slurm.cure, "--mpi=pmix");
  const Finding foreign = assess_ranks({.launcher = Launcher::mpirun, .ranks = 2}, places_of({"n1"}));
  EXPECT_EQ(foreign.state, State::bad);
  EXPECT_PRED2(holds, foreign.cure, "use the mpirun of the MPI library");
}

/// Cores as bits.
Cores cores(std::uint64_t own, std::uint64_t usable, int threads = 1) {
  return {.own = {own}, .usable = {usable}, .threads = threads};
}

TEST(JudgeCores, a_core_for_each_thread_is_fine) {
  const Places node = places_of({"n1", "n1"});
  EXPECT_EQ(assess_cores(answers_of<Cores>({cores(0b01, 0b11), cores(0b10, 0b11)}), node).state, State::ok);
  EXPECT_EQ(assess_cores(answers_of<Cores>({cores(0b11, 0b11), cores(0b11, 0b11)}), node).state, State::ok)
      << "ranks that were not bound share all cores, and there are enough";
}

TEST(JudgeCores, ranks_bound_to_one_core_while_others_idle_are_bad) {
  const Finding shared =
      assess_cores(answers_of<Cores>({cores(1, 0b1111), cores(1, 0b1111)}), places_of({"n1", "n1"}));
  EXPECT_EQ(shared.state, State::bad);
  EXPECT_PRED2(holds, shared.value, "rank 1 on n1 shares cores");
  EXPECT_PRED2(holds, shared.value, "1 of 4 cores");
  const Finding starved = assess_cores(answers_of<Cores>({cores(1, 0b1111, 4)}), places_of({"n1"}));
  EXPECT_EQ(starved.state, State::bad);
  EXPECT_PRED2(holds, starved.value, "1 core(s) for 4 threads");
  EXPECT_PRED2(holds, starved.cure, "slot:PE");
}

TEST(JudgeCores, a_gpu_rank_also_needs_cores_for_loading_and_communication) {
  const int helpers = gpu_helper_threads(trainer::tiny_config(".", "images", {"data.threads=4"}), 2);
  const auto with = [&](std::uint64_t own) {
    return assess_cores(answers_of<Cores>({{.own = {own}, .usable = {0xff}, .helpers = helpers}}),
                        places_of({"n1"}));
  };
  EXPECT_EQ(with(0b11111).state, State::note);
  EXPECT_PRED2(holds, with(1).cure, "--cpus-per-task=6");
  EXPECT_EQ(with(0b111111).state, State::ok);
}

TEST(JudgeCores, more_ranks_than_cores_is_a_note) {
  const Finding many =
      assess_cores(answers_of<Cores>({cores(0b11, 0b11), cores(0b11, 0b11), cores(0b11, 0b11)}),
                   places_of({"n1", "n1", "n1"}));
  EXPECT_EQ(many.state, State::note);
  EXPECT_PRED2(holds, many.cure, "fewer ranks");
}

TEST(JudgeSignals, a_blocked_or_ignored_warning_is_a_note) {
  const Places two = places_of({"n1", "n2"});
  EXPECT_EQ(assess_signals(answers_of<Signals>({{}, {}}), two).state, State::ok);
  const std::uint64_t usr1 = std::uint64_t{1} << (SIGUSR1 - 1);
  const Finding blocked = assess_signals(answers_of<Signals>({{}, {.blocked = usr1}}), two);
  EXPECT_EQ(blocked.state, State::note);
  EXPECT_PRED2(holds, blocked.value, "rank 1 on n2 was started with SIGUSR1 blocked");
  EXPECT_EQ(assess_signals(answers_of<Signals>({{.ignored = usr1}, {}}), two).state, State::note);
}

TEST(OwnSignals, reads_what_this_thread_blocks) {
  const Signals before = own_signals();
  sigset_t usr2, old;
  sigemptyset(&usr2);
  sigaddset(&usr2, SIGUSR2);
  pthread_sigmask(SIG_BLOCK, &usr2, &old);
  const Signals after = own_signals();
  pthread_sigmask(SIG_SETMASK, &old, nullptr);
  EXPECT_EQ(after.blocked, before.blocked | std::uint64_t{1} << (SIGUSR2 - 1));
}

// In the form of `nvidia-smi --format=csv,noheader`.
constexpr const char* kHealth =
    "GPU-0a1b2c3d-0000-1111-2222-333344445555, 0, Not Active, Not Active, Not Active\n"
    "GPU-ffffffff-0000-1111-2222-333344445555, 3, Not Active, Not Active, Not Active\n"
    "GPU-eeeeeeee-0000-1111-2222-333344445555, [N/A], Not Active, Active, Not Active\n";
const std::string kGood = "GPU-0a1b2c3d000011112222333344445555",
                  kFaulty = "GPU-ffffffff000011112222333344445555",
                  kHot = "GPU-eeeeeeee000011112222333344445555";

TEST(GpuHealth, lines_of_the_driver_are_read) {
  const std::vector<GpuHealth> gpus = read_gpu_health(kHealth);
  ASSERT_EQ(gpus.size(), 3U);
  EXPECT_EQ(gpus[0].identity, kGood);
  EXPECT_EQ(gpus[0].errors, "");
  EXPECT_FALSE(gpus[0].throttled);
  EXPECT_EQ(gpus[1].errors, "3");
  EXPECT_EQ(gpus[2].errors, "");
  EXPECT_TRUE(gpus[2].throttled);
  EXPECT_TRUE(read_gpu_health("Field \"x\" is not a valid field to query.\n").empty());
}

TEST(JudgeGpus, a_duplicate_mask_names_both_ranks) {
  const std::vector<std::vector<GpuHealth>> unknown(2);
  EXPECT_EQ(assess_gpus({"GPU-1", "GPU-2", "GPU-1", "GPU-2"}, unknown, kTwoNodes).state, State::ok)
      << "equal names on other nodes are other GPUs";
  const Finding shared = assess_gpus({"GPU-1", "GPU-2", "GPU-3", "GPU-3"}, unknown, kTwoNodes);
  EXPECT_EQ(shared.state, State::bad);
  EXPECT_EQ(shared.value, "ranks 2 and 3 share GPU-3 on n2");
  EXPECT_TRUE(shared.avoid.empty()) << "the node is not to blame";
  EXPECT_EQ(assess_gpus({"GPU-1", "GPU-2", "GPU-3", "GPU-3"}, unknown, kTwoNodes, true).state, State::ok);
}

TEST(JudgeGpus, missing_faulty_and_hot_gpus_are_named) {
  const std::vector<std::vector<GpuHealth>> health(2, read_gpu_health(kHealth));
  const Places two = places_of({"n1", "n2"});
  EXPECT_EQ(assess_gpus({kGood, kGood}, health, two).state, State::ok);
  EXPECT_PRED2(holds, assess_gpus({kGood, ""}, health, two).value, "rank 1 on n2 sees no GPU");
  const Finding faulty = assess_gpus({kGood, kFaulty}, health, two);
  EXPECT_PRED2(holds, faulty.value, "3 uncorrectable ECC memory errors");
  EXPECT_EQ(faulty.avoid, std::vector<std::string>{"n2"});
  EXPECT_PRED2(holds, assess_gpus({kHot, kGood}, health, two).value, "throttled");
}

TEST(JudgeSpeed, equal_ranks_are_fine_and_a_throttled_one_is_named) {
  const Places four = places_of({"n1", "n2", "n3", "n4"});
  EXPECT_EQ(assess_speed(answers_of<Speed>({{1e11}, {0.8e11}, {1.1e11}, {0.9e11}}), four, false).state,
            State::ok);
  const Finding slow = assess_speed(answers_of<Speed>({{1e11}, {1e11}, {0.5e11}, {1e11}}), four, false);
  EXPECT_EQ(slow.state, State::bad);
  EXPECT_PRED2(holds, slow.value, "rank 2 on n3: 50 GFLOP/s with 100 % of its core; the median is 100");
  EXPECT_PRED2(holds, slow.cure, "throttled");
  EXPECT_EQ(slow.avoid, std::vector<std::string>{"n3"});
}

TEST(JudgeSpeed, of_two_ranks_the_slower_one_is_named_with_what_disturbs_it) {
  const Finding slow = assess_speed(answers_of<Speed>({{.flops_per_s = 5e10, .share = 0.5}, {1e11}}),
                                    places_of({"n1", "n1"}), false);
  EXPECT_PRED2(holds, slow.value, "rank 0 on n1");
  EXPECT_PRED2(holds, slow.cure, "other processes");
}

TEST(JudgeSpeed, on_a_busy_machine_no_rank_is_blamed) {
  const Finding busy = assess_speed(answers_of<Speed>({{5e10, 0.5}, {2e10, 0.2}, {5e10, 0.5}}),
                                    places_of({"n1", "n2", "n3"}), false);
  EXPECT_EQ(busy.state, State::note);
  EXPECT_TRUE(busy.avoid.empty());
  EXPECT_PRED2(holds, busy.cure, "other processes");
  const Places two = places_of({"n1", "n2"});
  EXPECT_EQ(assess_speed(answers_of<Speed>({{6e10, 0.6}, {1e10, 0.1}}), two, false).state, State::bad)
      << "much slower all the same";
}

TEST(JudgeSpeed, a_rank_that_cannot_compute_is_bad) {
  std::vector<Answer<Speed>> speeds = answers_of<Speed>({{1e11}, {}});
  speeds[1].error = "no GPU";
  const Finding found = assess_speed(speeds, places_of({"n1", "n2"}), false);
  EXPECT_EQ(found.state, State::bad);
  EXPECT_PRED2(holds, found.value, "rank 1 on n2: no GPU");
}

TEST(JudgeNodes, a_failure_on_all_ranks_excludes_no_node) {
  const Places two = places_of({"n1", "n2"});
  const std::vector<std::string> second{"n2"};
  const Answer<Speed> failed{.error = "no bf16"};
  EXPECT_TRUE(assess_speed({failed, failed}, two, false).avoid.empty());
  EXPECT_EQ(assess_speed({{.facts = {1e9}}, failed}, two, false).avoid, second);
  EXPECT_TRUE(assess_gpus({"", ""}, {{}, {}}, two).avoid.empty());
  EXPECT_EQ(assess_gpus({"GPU-a", ""}, {{}, {}}, two).avoid, second);
}

TEST(JudgeSpeed, more_ranks_than_cores_blame_nobody) {
  const Finding crowded =
      assess_speed(answers_of<Speed>({{1e11}, {5e10}, {5e10}}), places_of({"n1", "n1", "n1"}), true);
  EXPECT_NE(crowded.state, State::bad);
  EXPECT_TRUE(crowded.avoid.empty());
}

}  // namespace
}  // namespace lockstep::doctor::ranks_test
