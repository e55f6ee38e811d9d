// `lockstep forecast`: a table and JSON without data set, GPU or other ranks, and refusals that name the
// cure.
#include "tests/cli/program_test.h"

namespace lockstep::cli::forecast_test {
namespace {

class ForecastCommand : public ProgramTest {
 protected:
  void SetUp() override {
    write_text(file("r.yaml"),
               "model: cnn\ndata: {files: [none.h5]}\nbatch: {global: 64}\ntrain: {steps: 1}\nrate: {peak: "
               "0.1}\n");
  }
  [[nodiscard]] std::string words(const std::string& more) const {
    return "$L forecast " + file("r.yaml") + " --compute-ms 20 " + more;
  }
  /// The rows of the JSON file.
  [[nodiscard]] Json rows(const std::string& more) const {
    run(words("--json " + file("f.json") + " " + more));
    return json_of(file("f.json")).at("rows");
  }
};

TEST_F(ForecastCommand, tells_step_schedule_and_efficiency_for_each_number_of_ranks) {
  const std::string table = run(words("--ranks 1,2,64 --link 10Gbit,5us"));
  for (const char* part : {"ranks", "algorithm", "step", "exposed", "efficiency", "10 Gbit/s and 5 us",
                           "no dataset found; assuming samples of shape [1, 28, 28], 10 classes"})
    EXPECT_PRED2(holds, table, part);
  const Json all = rows("--ranks 1,2,64 --link 10Gbit,5us");
  ASSERT_EQ(all.size(), 3);
  EXPECT_EQ(all[0].at("step_ms"), 20);
  EXPECT_EQ(all[2].at("ranks"), 64);
  for (const Json& row : all) {
    const double step = row.at("step_ms"), compute = row.at("compute_ms");
    EXPECT_NEAR(step, compute + row.at("exposed_comm_ms").get<double>(), 1e-9);
    EXPECT_NEAR(row.at("efficiency"), 20 / step, 1e-9);
  }
}

TEST_F(ForecastCommand, tells_all_schedules_or_the_named_ones) {
  EXPECT_GT(rows("--ranks 4 --schedule all").size(), 5);
  const Json two = rows("--ranks 4 --schedule ring,double_tree:segment=4096");
  ASSERT_EQ(two.size(), 2);
  EXPECT_LE(two[0].at("step_ms"), two[1].at("step_ms"));
}

TEST_F(ForecastCommand, follows_the_algorithm_link_and_compressor_of_the_config) {
  const auto step_ms = [&](const std::string& more) {
    return rows("--ranks 16 " + more).at(0).at("step_ms");
  };
  for (const std::string name : {"ring", "tree"})
    EXPECT_EQ(step_ms("--link 1Gbit --set allreduce.name=" + name),
              step_ms("--link 1Gbit --schedule " + name));
  EXPECT_EQ(step_ms("--link 1Gbit --set allreduce=nccl"),
            step_ms("--link 1Gbit --schedule ring,double_tree"));
  EXPECT_EQ(step_ms("--set debug.link=10Mbit,1ms"), step_ms("--link 10Mbit,1ms"));
  EXPECT_EQ(step_ms("--link 10Mbit --set compress=auto"), step_ms("--link 10Mbit --set compress=int4"));
  EXPECT_PRED2(holds, run(words("--ranks 2 --link 1Tbit --set compress=auto")), "auto is simulated as none");
}

TEST_F(ForecastCommand, tells_what_other_links_would_bring) {
  EXPECT_PRED2(holds, run(words("--ranks 8 --link 1Gbit --links")), "no latency");
  static_cast<void>(rows("--ranks 8 --link 1Gbit --links"));
  const Json links = json_of(file("f.json")).at("links").at(0);
  EXPECT_EQ(links.at("efficiency").at(2), json_of(file("f.json")).at("rows").at(0).at("efficiency"));
  EXPECT_LT(links.at("efficiency").at(0), links.at("efficiency").at(4));
}

TEST_F(ForecastCommand, takes_the_link_from_a_measurement) {
  run("$MPI -n 2 $L bench allreduce --min 1K --max 64K -n 2 --schedule ring --json " + file("b.json"));
  EXPECT_PRED2(holds, run(words("--measured " + file("b.json"))), "link measured between 2 ranks");
  expect_refused(shell(words("--link 1Gbit --measured " + file("b.json"))), 2, {"--link", "--measured"});
  expect_refused(shell(words("--measured " + file("none.json"))), 2, {"none.json"});
}

TEST_F(ForecastCommand, omits_rank_counts_that_the_batch_cannot_occupy) {
  EXPECT_PRED2(holds, run(words("--mode strong --ranks 64,65")), "No forecast for 65 ranks");
  expect_refused(shell(words("--mode strong --ranks 65")), 2, {"64 samples cannot occupy 65 ranks"});
}

TEST_F(ForecastCommand, a_node_speed_gives_the_sustained_flops) {
  const std::string command =
      "$L forecast " + file("r.yaml") + " --json " + file("f.json") + " --ranks 2,8 --node-flops ";
  run(command + "2G --ranks-per-node 2");
  const Json all = json_of(file("f.json")).at("rows");
  EXPECT_NEAR(all[1].at("flops_per_s"), 4 * 2e9 * all[1].at("efficiency").get<double>(), 1);
  expect_refused(shell(command + "fast"), 2, {"'fast'", "2T"});
  expect_refused(shell(command + "2T --compute-ms 1"), 2, {"cannot be combined"});
}

TEST_F(ForecastCommand, starts_from_a_run) {
  write_images("q.yaml", "mlp");
  run("$L train " + file("q.yaml") + " --run-dir " + file("run"));
  EXPECT_PRED2(holds, run("$L forecast " + file("run") + " --ranks 1,8 --json " + file("f.json")),
               "Assumed, not measured");
  const Json alone = json_of(file("f.json")).at("rows").at(0);
  EXPECT_NEAR(alone.at("step_ms"), json_of(file("run/summary.json")).at("step_ms").at("median"), 1e-6);
  expect_refused(shell("rm " + file("run/summary.json") + "; $L forecast " + file("run")), 2,
                 {"summary.json"});
}

TEST_F(ForecastCommand, starts_from_a_study_that_is_calibrated_once) {
  write_images("q.yaml", "mlp");
  const std::string scale =
      "$L scale " + file("q.yaml") + " --steps 30 --repeat 1 --mode weak --output " + file("study");
  EXPECT_PRED2(holds, run(scale + " --ranks 1"), "calibrated the compute time at batch size 1 ");
  const std::string more = run(scale + " --ranks 1,2 --forecast 64");
  EXPECT_FALSE(holds(more, "calibrated the compute time"));
  for (const char* part :
       {"calibrated the network on 2 ranks", "2 ranks per node", "because the measurement used one node"})
    EXPECT_PRED2(holds, more + text_of(file("study/scaling.md")), part);
  const Json study = json_of(file("study/scaling.json"));
  const std::string forecast = "$L forecast " + file("study") + " --ranks 2,64 --json " + file("f.json");
  EXPECT_PRED2(holds, run(forecast), "within a node");
  const Json all = json_of(file("f.json")).at("rows");
  EXPECT_NEAR(all[0].at("step_ms"), study.at("results").at(1).at("step_ms").at("value"), 1e-6);
  EXPECT_NEAR(all[1].at("speedup_low"), study.at("forecast").at("points").at(0).at("speedup_low"), 1e-9);
  EXPECT_EQ(all[1].at("nodes"), 32);
  EXPECT_PRED2(holds, run(forecast + " --set transport.name=mpi"), "the links were measured without");
  EXPECT_PRED2(holds, run("rm " + file("study/calibration.json") + "; " + forecast),
               "a link of 800 Gbit/s and 2 us within a node");
}

TEST_F(ForecastCommand, impossible_words_are_refused) {
  expect_refused(shell("$L forecast " + file("r.yaml")), 2, {"compute-ms"});
  expect_refused(shell(words("--link fast")), 2, {"'fast' is not a link", "100Gbit,2us"});
  expect_refused(shell(words("--ranks 0")), 2, {"ranks"});
  expect_refused(shell(words("--fabric mesh")), 2, {"fat_tree"});
  expect_refused(shell(words("--sample 3x")), 2, {"3x224x224"});
  expect_refused(shell(words("--schedule auto")), 2, {"auto"});
  expect_refused(shell(words("--json /nowhere/f.json")), 2, {"/nowhere/f.json"});
}

}  // namespace
}  // namespace lockstep::cli::forecast_test
