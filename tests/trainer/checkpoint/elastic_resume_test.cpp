// A checkpoint goes on at another number of ranks with every optimizer and every compressor that fit
// together: rows of both tables, so that a new part is held to it.
#include <gtest/gtest.h>

#include <cmath>
#include <filesystem>

#include "comm/compress/compressor.h"
#include "tests/trainer/compressed_run.h"
#include "tests/trainer/recorded_run.h"
#include "trainer/optim/optimizer.h"
#include "trainer/setup/compression.h"
#include "trainer/setup/synchronisation.h"

namespace lockstep::trainer::elastic_resume_test {
namespace {

class ElasticResume : public testing::TestWithParam<std::string> {
 protected:
  void SetUp() override { write_tiny_images(scratch_.path() + "/images.h5"); }
  [[nodiscard]] const std::string& data() const { return scratch_.path(); }
  /// Settings of both parts; empty when the table's own check refuses them.
  [[nodiscard]] Overrides pair_with(const std::string& compressor) const {
    Overrides both = overrides_for(compressor, {"batch.global=24", "compress.exact_steps=0"});
    both.push_back("optimizer.name=" + GetParam());
    const Config combined = tiny_config(data(), "images", both);
    if (!momentum_conflicts(combined, sync_options(combined, 1)).empty()) both.clear();
    return both;
  }
  Outcome train(const std::string& name, Overrides overrides, int steps, int ranks, Recorded& record) const {
    std::filesystem::create_directories(data() + "/" + name);
    overrides.push_back("train.steps=" + std::to_string(steps));
    return run_recorded(data(), overrides, ranks, {.run_directory = data() + "/" + name, .resume = true},
                        record);
  }

 private:
  ScratchDirectory scratch_;
};

std::vector<std::string> optimizer_names() {
  std::vector<std::string> names;
  for (const auto& row : optimizers().rows()) names.emplace_back(row.name);
  return names;
}
INSTANTIATE_TEST_SUITE_P(Table, ElasticResume, testing::ValuesIn(optimizer_names()),
                         [](const auto& each) { return each.param; });

/// Four ranks, then three; every second pair with a sharded optimizer.
TEST_P(ElasticResume, goes_on_with_what_every_compressor_remembers) {
  int pairs = 0;
  for (const auto& row : comm::compressors().rows()) {
    const std::string compressor(row.name);
    Overrides both = pair_with(compressor);
    if (compressor == "auto" || both.empty()) continue;
    if (++pairs % 2 == 0) both.emplace_back("optimizer.shard=true");
    Recorded four, three;
    static_cast<void>(train(compressor, both, 3, 4, four));
    EXPECT_TRUE(four.noted("starting at step 0")) << compressor;
    const Outcome last = train(compressor, both, 5, 3, three);
    EXPECT_EQ(last.end.steps, 5) << compressor;
    EXPECT_TRUE(std::isfinite(last.last_loss)) << compressor;
    EXPECT_TRUE(three.noted("written by 4 ranks, this run has 3")) << compressor;
    EXPECT_FALSE(three.noted("starting at step 0")) << compressor;
    EXPECT_FALSE(three.noted("start at zero")) << compressor << " forgot its residuals";
  }
  EXPECT_GT(pairs, 0) << "nothing fits this optimizer";
}

}  // namespace
}  // namespace lockstep::trainer::elastic_resume_test
