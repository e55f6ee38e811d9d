// What holds for every job, whatever its ranks and nodes do. Each seed draws a job and all of its faults.
#include <gtest/gtest.h>

#include <random>

#include "tests/launch/simulated_job.h"

namespace lockstep::launch::job_laws_test {
namespace {

using Kind = Action::Kind;

constexpr unsigned kSeeds = 2000;

class RandomJob {
 public:
  explicit RandomJob(unsigned seed) : random_(seed), job_({}, 1 + below(6)), saves_left_(below(6)) {
    job_.policy = {.node_counts = {}, .check_first = below(3) == 0, .is_script = below(2) == 0};
    for (int count = 1 + below(nodes()); count > 0; --count)
      if (job_.policy.node_counts.empty() || below(2) == 0) job_.policy.node_counts.push_back(count);
  }

  /// Starts the job until it exits, and checks the laws. `keeps_count` is false in the negative control.
  testing::AssertionResult obeys_laws(bool keeps_count = true) {
    for (int idle_requeues = 0; idle_requeues < kMaxLaunchesWithoutProgress;) {
      const std::int64_t before = job_.run.progress;
      job_.actions.clear();
      job_.stop_requested = below(20) == 0;
      if (!keeps_count) job_.count = {};
      idle_launches_ = 0;
      const Action last = job_.start([&](SimulatedJob&) { return launch(); });
      if (const std::string broken = broken_law(); !broken.empty())
        return testing::AssertionFailure() << broken << "\n" << job_.log;
      if (last.kind == Kind::exit) return testing::AssertionSuccess();
      idle_requeues = job_.run.progress > before ? 0 : idle_requeues + 1;
    }
    return testing::AssertionFailure() << "requeued too often without progress\n" << job_.log;
  }

  [[nodiscard]] const std::string& log() const { return job_.log; }

 private:
  int below(int bound) { return static_cast<int>(random_() % static_cast<unsigned>(bound)); }
  [[nodiscard]] int nodes() const { return static_cast<int>(job_.allocated.size()); }
  std::string any_host() { return "n" + std::to_string(1 + below(nodes() + 1)) + ".example"; }
  Nodes some_of(Nodes nodes, int one_in) {
    std::erase_if(nodes, [&](const std::string&) { return below(one_in) != 0; });
    return nodes;
  }

  LaunchResult launch() {
    constexpr int kCodes[] = {0, 1, 2, 4, 4, 4, 4, 4, 4, 5, 6, 73, 75, 75, 77, 77, 77, 137, 137};
    constexpr const char* kStatuses[] = {"", "running", "failed", "failed", "stopped", "done"};
    const Action& action = job_.actions.back();
    launched_after_stop_ = launched_after_stop_ || job_.stop_requested;
    ++idle_launches_;
    if (saves_left_ > 0 && below(3) == 0) {
      --saves_left_;
      ++job_.run.progress;
      idle_launches_ = 0;
    }
    most_idle_launches_ = std::max(most_idle_launches_, idle_launches_);
    job_.dead = some_of(job_.allocated, 8);
    job_.slow = some_of(job_.allocated, 8);
    job_.stop_requested = below(12) == 0;
    LaunchResult result{.code = kCodes[below(static_cast<int>(std::size(kCodes)))],
                        .status = kStatuses[below(static_cast<int>(std::size(kStatuses)))],
                        .failed_host = below(4) == 0 ? "" : any_host(),
                        .context_lost = below(2) == 0,
                        .script_exit = job_.policy.is_script && below(8) == 0,
                        .lost = some_of(action.nodes, 20)};
    if (action.kind == Kind::check && below(4) != 0) result.fit = below(2) == 0;
    if (result.fit == false && below(4) != 0) result.unfit_hosts = {any_host()};
    return result;
  }

  [[nodiscard]] std::string broken_law() const {
    const Kind last = job_.actions.back().kind;
    if (last != Kind::exit && last != Kind::requeue) return "it does not end";
    if (launched_after_stop_) return "it launched after a stop request";
    // One check may pass, and each node may be retired once.
    if (most_idle_launches_ > kMaxLaunchesWithoutProgress + 1 + nodes()) return "too many idle launches";
    Nodes retired;
    for (const Action& action : job_.actions) {
      add_nodes(retired, action.gpu_faults);
      for (const std::string& line : action.log)
        if (line.find(" failed twice") != std::string::npos)
          retired.push_back(line.substr(0, line.find(' ')));
      if (action.kind == Kind::requeue && !without(action.nodes, job_.allocated).empty())
        return "it excludes a foreign node";
      if (action.kind != Kind::check && action.kind != Kind::train) continue;
      if (without(action.nodes, retired) != action.nodes) return "it uses a retired node";
      const std::size_t distinct = job_.allocated.size() - without(job_.allocated, action.nodes).size();
      if (distinct != action.nodes.size()) return "it uses a node twice, or a foreign one";
      if (std::ranges::count(job_.policy.node_counts, std::ssize(action.nodes)) == 0) return "a wrong size";
    }
    return "";
  }

  std::mt19937 random_;
  SimulatedJob job_;
  int saves_left_;
  int idle_launches_ = 0;
  int most_idle_launches_ = 0;
  bool launched_after_stop_ = false;
};

TEST(JobLaws, every_job_ends_within_its_limits_and_avoids_retired_nodes) {
  std::string logs;
  for (unsigned seed = 0; seed < kSeeds; ++seed) {
    RandomJob job(seed);
    ASSERT_TRUE(job.obeys_laws()) << "seed " << seed;
    logs += job.log();
  }
  for (const char* drawn :
       {"GPU hardware fault", "failed twice", "too few healthy", "three launches", "doctor"})
    EXPECT_NE(logs.find(drawn), std::string::npos) << drawn;
}

TEST(JobLaws, a_driver_that_forgets_the_count_breaks_them) {
  unsigned seed = 0;
  while (seed < kSeeds && RandomJob(seed).obeys_laws(false)) ++seed;
  EXPECT_LT(seed, kSeeds);
}

}  // namespace
}  // namespace lockstep::launch::job_laws_test
