// What the flight recorder costs: a training in which it is off in every
// other stretch of steps, so that whatever else the machine does falls on both alike. The least disturbed
// step of each stretch counts.
//
//   mpirun -n 2 bench_recorder RECIPE.yaml train.steps=8000 [key=value ...]
#include <algorithm>
#include <cmath>
#include <cstdio>
#include <exception>
#include <filesystem>
#include <string>
#include <vector>

#include "comm/flight_records.h"
#include "comm/worlds.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/recipe/recipe.h"
#include "trainer/report/run_log.h"

namespace {

using namespace lockstep;

double median(std::vector<double> values) {
  std::ranges::sort(values);
  return values.at(values.size() / 2);
}

/// Every rank switches at the same steps.
class Switcher final : public trainer::RunLog {
 public:
  explicit Switcher(int rank) : rank_(rank) {}
  void step(const trainer::StepRecord& record) override {
    const std::int64_t place = record.result.step % kStretch;
    if (place >= kMixed) stretch_.push_back(record.seconds);
    if (place != kStretch - 1) return;
    (on_ ? with_ : without_).push_back(std::ranges::min(stretch_));
    stretch_.clear();
    on_ = !on_;
    comm::record_calls(on_);
  }
  void finish(const trainer::RunEnd&) override {
    if (rank_ != 0) return;
    std::vector<double> differences;
    for (std::size_t i = 0; i < std::min(with_.size(), without_.size()); ++i)
      differences.push_back(100 * (with_[i] / without_[i] - 1));
    const double usual = median(differences);
    for (double& each : differences) each = std::abs(each - usual);
    std::printf("step %.3f ms recorded, %.3f ms not; median of %zu pairs of stretches %+.2f %% (+- %.2f)\n",
                1e3 * median(with_), 1e3 * median(without_), differences.size(), usual,
                1.5 * median(differences) / std::sqrt(static_cast<double>(differences.size())));
  }
  void start(const trainer::RunFacts&) override {}
  void evaluation(std::int64_t, const trainer::Evaluation&, bool) override {}
  void checkpoint(std::int64_t, const std::string&, double) override {}
  void note(std::string_view) override {}

 private:
  static constexpr std::int64_t kStretch = 200;
  static constexpr std::int64_t kMixed = 4;  ///< were enqueued before the switch
  int rank_;
  bool on_ = true;
  std::vector<double> stretch_, with_, without_;
};

}  // namespace

int main(int argc, char** argv) {
  try {
    const auto world = comm::make_mpi_world(&argc, &argv);
    const Config config = Config::load(argv[1], {argv + 2, argv + argc}, trainer::config_schema());
    const std::string directory = std::filesystem::temp_directory_path() / "bench_recorder";
    std::filesystem::create_directories(directory);
    Switcher log(world->rank());
    static_cast<void>(trainer::train(config, *world, log, {.run_directory = directory}));
    return 0;
  } catch (const std::exception& error) {
    std::fprintf(stderr, "%s\n", error.what());
    comm::abort_job(1);
  }
}
