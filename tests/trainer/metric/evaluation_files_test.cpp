// eval.files, area weights from the evaluated files, and stage-in of many files.
#include <filesystem>
#include <numbers>

#include <sys/resource.h>

#include "comm/worlds.h"
#include "tests/data/grid_files.h"
#include "tests/support/tiny_run.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/stage_in.h"
#include "trainer/metric/evaluate.h"

namespace lockstep::trainer::evaluation_files_test {
namespace {

TEST(EvaluationFiles, are_evaluated_and_not_trained_on) {
  const ScratchDirectory folder;
  const std::string train = data::numbered_file(folder.path() + "/images.h5", 64);
  const std::string valid = data::numbered_file(folder.path() + "/valid.h5", 20);
  for (const auto& [files, samples] : {std::pair(valid, 20), {train, 64}, {"", 64}}) {
    const Config config = tiny_config(folder.path(), "images", {"eval.files=[" + files + "]"});
    const auto trained = open_dataset(config);
    const auto evaluated = open_evaluation_set(config, *trained);
    EXPECT_EQ(trained->size(), 64);
    EXPECT_EQ(evaluated->size(), samples);
    EXPECT_EQ(data::has_note(*evaluated, "in both eval.files and data.files"), files == train);
  }
}

TEST(EvaluationFiles, area_weights_follow_the_latitudes_of_the_file) {
  for (const bool transposed : {false, true}) {
    const ScratchDirectory folder;
    const std::string path = folder.path() + "/set.nc";
    const data::FieldLayout layout{.transposed = transposed};
    data::put_field(data::RawFile(path), {"input", "target"}, layout);
    const Options settings = data::loader_options();
    const auto set =
        data::open_samples({path}, "/", {.settings = settings, .targets = data::Targets::numbers});
    const auto metric =
        make_metric("rmse", Options::of(metrics().row("rmse").settings, {{"by_area", "true"}}),
                    judged_samples(data::DatasetSource(*set, settings, {}).spec().at("target")));
    const std::vector<float> zeros(16);
    std::vector<float> prediction(16);
    prediction[1] = 1;  // row 0, column 1
    metric->add({prediction, std::span(zeros).first(1), zeros.data(), {1, 1, 4, 4}, {1, 1, 4, 4}, 1, false});
    const auto weight = [](double degrees) { return std::cos(degrees * std::numbers::pi / 180); };
    double total = 0;
    for (const double latitude : layout.lat) total += 4 * weight(latitude);
    EXPECT_NEAR(metric->finish(metric->sums()).front().second,
                std::sqrt(weight(transposed ? 45 : 35) / total), 1e-9);
  }
}

TEST(EvaluationFiles, stage_in_copies_more_compressed_files_than_can_be_open) {
  const ScratchDirectory folder, place;
  for (int i = 0; i < 100; ++i)
    data::numbered_file(folder.path() + "/day" + std::to_string(100 + i) + ".h5", 1, i,
                        {.chunk_rows = 1, .deflate = 1});
  const std::string valid = data::numbered_file(folder.path() + "/valid.h5", 5);
  const Config config = tiny_config(folder.path(), "images",
                                    {"data.files=['" + folder.path() + "/day*.h5']", "eval.files=" + valid,
                                     "data.stage_in=" + place.path()});
  const auto read_all = [&] {
    const auto world = comm::make_self_world();
    StageIn staged(config, *world);
    const auto set = open_dataset(staged.config());
    const auto evaluated = open_evaluation_set(staged.config(), *set);
    staged.release();
    EXPECT_TRUE(evaluated->files().front().path.starts_with(place.path()));
    EXPECT_FLOAT_EQ(data::feed(*set).images.back(), 99.0F / 255);
  };
  rlimit before{};
  ::getrlimit(RLIMIT_NOFILE, &before);
  const rlimit few{80, before.rlim_max};
  ::setrlimit(RLIMIT_NOFILE, &few);
  EXPECT_NO_THROW(read_all());
  ::setrlimit(RLIMIT_NOFILE, &before);
  EXPECT_TRUE(std::filesystem::is_empty(place.path()));
}

}  // namespace
}  // namespace lockstep::trainer::evaluation_files_test
