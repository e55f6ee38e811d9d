// `lockstep scale` and `lockstep report`: real launches of a tiny model, their files, and going on.
#include <csignal>
#include <filesystem>
#include <map>

#include "tests/cli/program_test.h"

namespace lockstep::cli::scale_test {
namespace {

class ScaleCommand : public ProgramTest {
 protected:
  ScaleCommand() { write_images("q.yaml", "mlp"); }
  /// With the folder of the study at the end.
  [[nodiscard]] std::string scale(const std::string& words, const std::string& folder = "study") const {
    return "$L scale " + file("q.yaml") + " --steps 30 " + words + " --output " + file(folder);
  }
  /// A study of one launch on one rank, whose launcher prefixes every line and then runs `ending`.
  [[nodiscard]] Ran scale_with_prefix(const std::string& ending, const std::string& options = "") const {
    write_text(file("srun"),
               "#!/bin/bash\nwhile [[ $1 == -* ]]; do shift; done\n$MPI -n 1 \"$@\" 2>&1 | sed "
               "'s/^/[1,0]<stdout>:/'\n" +
                   ending);
    return shell("chmod +x " + file("srun") + "; PATH=" + file("") + ":$PATH; " +
                 scale("--ranks 1 --repeat 1 --launcher srun --launcher-options=--mpi=none " + options));
  }
  [[nodiscard]] std::size_t launches(const std::string& folder = "study") const {
    std::size_t all = 0;
    const Json study = json_of(file(folder + "/scaling.json"));
    for (const Json& point : study.at("points")) all += point.at("launches").size();
    return all;
  }
};

TEST_F(ScaleCommand, measures_every_point_and_goes_on_with_what_is_missing) {
  const std::string first = run(scale("--ranks 1,2 --repeat 1"));
  for (const char* part : {"Strong scaling", "round 1/1", "efficiency", "busbw", "report.html"})
    EXPECT_PRED2(holds, first, part);
  EXPECT_PRED2(holds, text_of(file("study/report.html")), "load balance");
  EXPECT_EQ(launches(), 2U);
  const std::string second = run(scale("--ranks 1,2 --repeat 2 --mode both"));
  EXPECT_FALSE(holds(second, "round 1/2    1 rank ")) << second;
  EXPECT_EQ(launches(), 6U);  // three points, of which weak scaling added one
  const std::string third = run(scale("--ranks 1,2 --repeat 2 --mode both"));
  EXPECT_FALSE(holds(third, "round")) << third;
  EXPECT_PRED2(holds, third, "Weak scaling");
  for (const char* name : {"report.html", "scaling.csv", "scaling.md"})
    EXPECT_PRED2(holds, text_of(file("study/") + name), "weak") << name;
}

TEST_F(ScaleCommand, what_training_would_refuse_is_refused_before_the_first_launch) {
  expect_refused(shell(scale("--ranks 1,5")), 2, {"5 ranks", "4 microbatches"});
  expect_refused(shell(scale("--ranks two")), 2, {"two", "--ranks"});
  expect_refused(shell(scale("--sweep allreduce.nmae=ring")), 2, {"allreduce.nmae", "allreduce.name"});
  expect_refused(shell(scale("--sweep batch.global=8,16")), 2, {"batch.global=8", "--set", "--output"});
  expect_refused(shell(scale("--sweep batch.per_rank=8")), 2, {"batch.per_rank=8"});
  expect_refused(shell(scale("--sweep sync.name=bulk,diloco")), 2, {"'diloco'", "100 steps", "--steps 200"});
  expect_refused(shell(scale("--set sync.name=local_sgd --set sync.period=16")), 2,
                 {"16 steps", "sync.period"});
  expect_refused(shell(scale("--mode string")), 2, {"string", "strong"});
  expect_refused(shell(scale("--forecast 64,none")), 2, {"--forecast", "64,none"});
  expect_refused(shell(scale("--forecast 64 --link fast")), 2, {"'fast' is not a link"});
  expect_refused(shell(scale("--launcher mpriun")), 2, {"mpriun", "mpirun"});
  write_text(file("notes.txt"), "mine");
  expect_refused(shell(scale("", ".")), 2, {"not empty"});
}

TEST_F(ScaleCommand, srun_gets_the_plugin_of_the_linked_mpi) {
  write_text(file("srun"), "#!/bin/sh\n[ $1 != --mpi=list ] || exec echo pmi2 pmix\necho got $1; exit 1\n");
  const std::string path = "chmod +x " + file("srun") + "; PATH=" + file("") + ":$PATH; ";
  const std::string study = scale("--ranks 1 --repeat 1 --launcher srun");
  const bool pmix = holds(shell("$L --version").output, "Open MPI") ||
                    holds(shell("LD_TRACE_LOADED_OBJECTS=1 $L").output, "libpmix");
  expect_refused(shell(path + "SLURM_MPI_TYPE= " + study), 4, {pmix ? "got --mpi=pmix" : "got --mpi=pmi2"});
  expect_refused(shell(path + "SLURM_MPI_TYPE=cray_shasta " + study), 4, {"got --mpi=cray_shasta"});
}

/// Only Slurm has `srun`: here a script takes its words, keeps them, and starts the ranks.
TEST_F(ScaleCommand, starts_ranks_by_srun_on_as_few_nodes_as_hold_them) {
  write_text(file("srun"),
             "#!/bin/bash\nprintf '%s ' \"$@\" >> " + file("words") +
                 "\nwhile [[ $1 == -* ]]; do [[ $1 != --ntasks=* ]] || ranks=${1#*=}; shift; done\n"
                 "unset SLURM_NTASKS_PER_NODE; exec $MPI -n $ranks \"$@\"\n");
  const std::string job =
      "chmod +x " + file("srun") + "; PATH=" + file("") + ":$PATH; export SLURM_NTASKS_PER_NODE=";
  const std::string words = "--repeat 1 --launcher srun --launcher-options '--mpi=pmix";
  run(job + "2; " + scale("--ranks 1,4 " + words + "'"));
  EXPECT_EQ(launches(), 2U);
  EXPECT_PRED2(holds, text_of(file("words")), "--ntasks=1 --nodes=1 --mpi=pmix ");
  EXPECT_PRED2(holds, text_of(file("words")), "--ntasks=4 --nodes=2 --mpi=pmix ");
  run(job + "1; " + scale("--ranks 2 " + words + " --nodes=1'", "own"));
  EXPECT_PRED2(holds, text_of(file("words")), "--mpi=pmix --nodes=1 ");
  EXPECT_FALSE(holds(text_of(file("words")), "--ntasks=2 --nodes="));
  run("export SLURM_CPUS_PER_TASK=3; " + job + "1; " + scale("--ranks 1 " + words + "'", "cores"));
  EXPECT_PRED2(holds, text_of(file("words")), "--cpus-per-task=3 --mpi=pmix ");
  run("export SLURM_CPUS_PER_TASK=3; " + job + "1; " +
      scale("--ranks 1 " + words + " --cpus-per-task=2'", "fewer"));
  EXPECT_PRED2(holds, text_of(file("words")), "--mpi=pmix --cpus-per-task=2 ");
  EXPECT_FALSE(holds(text_of(file("words")), "--cpus-per-task=3 --mpi=pmix --cpus"));
}

TEST_F(ScaleCommand, sweeps_settings_within_its_time_and_forecasts_from_them) {
  const std::string output =
      run(scale("--ranks 1,2 --repeat 9 --minutes 0.001 --sweep allreduce.name=ring,shared --forecast 4,8 "
                "--link 1Gbit,20us"));
  EXPECT_EQ(launches(), 3U) << "one of each point, for the time is up: " << output;
  for (const char* part : {"Forecast, not measured: network 1Gbit,20us", "| allreduce.name=ring | strong |",
                           "| allreduce.name=shared | strong |", "No forecast of strong scaling on 5 ranks",
                           "Forecast for 8 ranks"})
    EXPECT_EQ(holds(text_of(file("study/scaling.md")), part), !holds(part, "5 ranks")) << part;
  EXPECT_PRED2(holds, text_of(file("study/report.html")), "Forecast for 8 ranks");
  const std::string again = run(scale("--ranks 1,2,4 --repeat 9 --minutes 0 --forecast 8 --link 1Gbit,20us"));
  EXPECT_EQ(launches(), 3U) << "none of 4 ranks: " << again;
  EXPECT_PRED2(holds, again, "Forecast for 8 ranks");
  expect_refused(shell(scale("--ranks 1 --minutes 0", "none")), 2, {"--minutes 0", "--output"});
  run("$L report " + file("study"));
  EXPECT_PRED2(holds, text_of(file("study/report.html")), "Forecast for 8 ranks");
}

TEST_F(ScaleCommand, forecast_notes_that_differ_between_modes_name_their_mode) {
  run(scale("--ranks 1 --repeat 1 --mode both --forecast 4"));
  const auto shared = json_of(file("study/scaling.json")).at("forecast").at("notes");
  EXPECT_FALSE(holds(shared.dump(), " scaling) ")) << "both modes have the same single point: " << shared;
  run(scale("--ranks 1,2 --repeat 1 --mode both --forecast 4"));
  const auto notes = json_of(file("study/scaling.json")).at("forecast").at("notes");
  std::map<std::string, int> beginnings;
  for (const Json& note : notes) ++beginnings[note.get<std::string>().substr(0, 40)];
  EXPECT_EQ(beginnings.size(), notes.size()) << notes;
  EXPECT_PRED2(holds, notes.dump(), "(strong scaling) ");
  EXPECT_PRED2(holds, notes.dump(), "(weak scaling) ");
}

TEST_F(ScaleCommand, leaves_out_combinations_that_training_would_refuse) {
  const std::string sweep =
      "--ranks 2 --repeat 1 --sweep sync.name=bulk,local_sgd --sweep compress.name=none,dgc";
  const std::string output = run(scale(sweep));
  EXPECT_EQ(launches(), 3U);
  EXPECT_PRED2(holds, output, "Skipped sync.name=local_sgd, compress.name=dgc: compressor 'dgc' replaces");
  expect_refused(shell(scale("--sweep sync.name=local_sgd --sweep compress.name=dgc", "none")), 2,
                 {"local_sgd", "compress.name"});
}

TEST_F(ScaleCommand, a_launch_that_fails_tells_its_own_reason) {
  expect_refused(shell(scale("--ranks 1 --set data.files=" + file("none.h5"))), 3,
                 {"none.h5", "launch on 1 rank failed"});
}

TEST_F(ScaleCommand, results_do_not_depend_on_the_output_of_the_launcher) {
  const Ran ran = scale_with_prefix("", "--set device=cpu --set allreduce.name=ring");
  ASSERT_EQ(ran.code, 0) << ran.output;
  const Json study = json_of(file("study/scaling.json")), point = study.at("points").at(0);
  EXPECT_EQ(point.at("algorithm"), "ring");
  EXPECT_GT(point.at("steps_per_epoch"), 0);
  EXPECT_GT(study.at("parameters"), 0);
  EXPECT_PRED2(holds, study.at("machine").dump(), "model: mlp, " + study.at("parameters").dump());
  EXPECT_EQ(point.at("gpus"), 0);
  const double flops = std::stod(after(run("$L train " + file("q.yaml") + " --dry-run"), "per sample "));
  EXPECT_NEAR(point.at("flops_per_sample").get<double>(), flops, 1e-4 * flops);
}

TEST_F(ScaleCommand, counts_gpu_ranks_by_the_device_in_the_summary) {
  const std::string summary = file("study/launch") + "/*/summary.json";
  const Ran ran = scale_with_prefix(R"(sed -i 's/"device": ".*"/"device": "cuda"/' )" + summary + "; true");
  ASSERT_EQ(ran.code, 0) << ran.output;
  EXPECT_EQ(json_of(file("study/scaling.json")).at("points").at(0).at("gpus"), 1);
}

/// The missing file is found before the run directory is claimed, so there is no outcome.json.
TEST_F(ScaleCommand, an_early_error_survives_a_launcher_that_hides_it) {
  expect_refused(scale_with_prefix("echo killed; exit 137", "--set data.files=" + file("none.h5")), 3,
                 {"failed with exit code 3: data error", "none.h5"});
}

TEST_F(ScaleCommand, under_a_launcher_says_to_omit_it) {
  for (const std::string launched : {"OMPI_COMM_WORLD_SIZE=2 ", "SLURM_STEP_NUM_TASKS=2 "})
    expect_refused(shell(launched + scale("--ranks 1")), 2,
                   {"starts its own ranks", "has already started 2", "omit srun or mpirun"});
  EXPECT_FALSE(std::filesystem::exists(file("study")));
}

TEST_F(ScaleCommand, reports_that_python_lacks_pytorch) {
  if (shell("command -v python3").code != 0) GTEST_SKIP() << "python3 is not installed";
  write_text(file("torch.py"), "raise ImportError('not here')\n");
  write_text(file("net.py"), "");
  expect_refused(shell("cd " + file("") + "; PYTHONPATH=$PWD $L scale net.py --ranks 1 --output python"), 2,
                 {"cannot import PyTorch: not here", "pip install"});
}

TEST_F(ScaleCommand, keeps_the_exit_code_of_every_fault) {
  for (const auto& [code, expected] : {std::pair{70, 70}, {73, 73}, {77, 77}, {1, 4}}) {
    write_text(file("srun"), "#!/bin/sh\necho last line; exit " + std::to_string(code) + "\n");
    expect_refused(shell("chmod +x " + file("srun") + "; PATH=" + file("") + ":$PATH; " +
                         scale("--ranks 1 --launcher srun --launcher-options=--mpi=none")),
                   expected, {"last line", "launch.log"});
  }
}

TEST_F(ScaleCommand, another_recipe_does_not_mix_with_a_study) {
  run(scale("--ranks 1 --repeat 1"));
  expect_refused(shell(scale("--ranks 1 --repeat 2 --set rate.peak=0.01")), 2, {"rate.peak"});
}

TEST_F(ScaleCommand, launches_of_another_launcher_do_not_mix_with_a_study) {
  run(scale("--ranks 1 --repeat 1"));
  const std::string other = scale("--ranks 1 --repeat 1 --launcher-options '--map-by node'");
  expect_refused(shell(other), 2, {"'mpirun'", "'mpirun --map-by node'", "--output"});
  std::string older = text_of(file("study/scaling.json"));
  const std::string told = ",\n  \"launcher\": \"mpirun\"";
  ASSERT_PRED2(holds, older, told);
  write_text(file("study/scaling.json"), older.erase(older.find(told), told.size()));
  run(other);
  EXPECT_EQ(launches(), 1U) << "a study that does not tell is read as it is";
}

/// In its warm-up `dgc` would send a quarter of the elements.
TEST_F(ScaleCommand, times_what_comes_behind_the_warm_up) {
  run(scale("--ranks 2 --repeat 1 --sweep compress.name=none,dgc --set allreduce.name=ring"));
  const Json points = json_of(file("study/scaling.json")).at("points");
  const auto bytes = [&](int point) { return points[point]["launches"][0]["wire_bytes"].get<double>(); };
  EXPECT_GT(bytes(1), 0);
  EXPECT_LT(bytes(1), 0.1 * bytes(0));
}

TEST_F(ScaleCommand, lengthens_a_launch_to_cover_two_synchronisations) {
  run("$L scale " + file("q.yaml") +
      " --ranks 2 --repeat 1 --sweep sync=local_sgd --set sync.period=41 --output " + file("study"));
  const Json point = json_of(file("study/scaling.json")).at("points").at(0),
             launch = point.at("launches").at(0);
  EXPECT_EQ(point.at("sync").at("rule"), "local_sgd");
  EXPECT_EQ(launch.at("steps").get<int>() + launch.at("left_out").get<int>(), 82);
  EXPECT_PRED2(holds, text_of(file("study/scaling.md")), "rests on throughput only");
}

TEST_F(ScaleCommand, measures_recipes_that_end_by_their_evaluations) {
  run(scale(
      "--ranks 1 --repeat 1 --set eval.every_steps=5 --set train.patience=2 --set train.until.accuracy=0.5 "
      "--set train.until.loss=3 --set run.noise_scale=true --timing-only"));
  EXPECT_EQ(launches(), 1U);
  EXPECT_FALSE(std::filesystem::exists(file("study/trainings")));
}

/// The same training by hand is the reference. The other learning rate overflows.
TEST_F(ScaleCommand, trains_each_point_to_the_target_and_records_where_it_ran) {
  const std::string target = " --set eval.every_steps=2 --set train.until.loss=100";
  const std::string study = scale("--ranks 2 --repeat 1 --sweep rate.peak=0.05,1e30" + target);
  static_cast<void>(shell(study));
  run("$L train " + file("q.yaml") + " --run-dir " + file("plain") + target);
  const Json plain = json_of(file("plain/summary.json")),
             points = json_of(file("study/scaling.json")).at("points");
  EXPECT_EQ(points[0]["target_runs"][0]["steps"], plain["target"]["step"]);
  EXPECT_EQ(points[0]["target_runs"][0]["samples"], plain["samples"]);
  EXPECT_EQ(points[0]["nodes"], 1);
  // A linear layer takes 2 FLOPs per weight forward, and up to 4 backward.
  EXPECT_NEAR(points[0]["flops_per_sample"].get<double>() / plain["parameters"].get<double>(), 5, 1.2);
  EXPECT_PRED2(holds, points[1]["failure"].get<std::string>(), "exit code 7");
  EXPECT_PRED2(holds, text_of(file("study/scaling.md")),
               "Not measured: 2 ranks with rate.peak=1e30 (failed)");
  expect_refused(shell(study + " --set train.until.loss=50"), 2, {"train.until.loss"});
  std::filesystem::remove(file("study/scaling.tex"));
  run("$L report " + file("study"));
  EXPECT_PRED2(holds, text_of(file("study/scaling.tex")), "Training to loss 100");
}

TEST_F(ScaleCommand, stops_when_asked_and_keeps_what_it_has) {
  const Ran ran =
      shell(scale("--ranks 1 --repeat 1000000 --minutes 1000") + " & pid=$!; until grep -qs '\"round\": 0' " +
            file("study/scaling.json") + "; do sleep 0.1; done; kill -TERM $pid; wait $pid");
  EXPECT_EQ(ran.code, 75) << ran.output;
  EXPECT_PRED2(holds, ran.output, "stopped by SIGTERM");
  EXPECT_GE(launches(), 1U);
}

TEST_F(ScaleCommand, simulated_computation_and_link_give_times_that_follow_from_arithmetic) {
  const std::string said =
      run(scale("--ranks 1,2 --repeat 1 --set debug.step_ms=2 --set debug.link=1Gbit,50us --set "
                "allreduce.name=ring --set sync.period=2 --sweep sync.name=bulk,local_sgd"));
  EXPECT_PRED2(holds, said, "All times are simulated");
  const Json study = json_of(file("study/scaling.json"));
  for (const Json& point : study.at("points")) {
    const Json& launch = point.at("launches").at(0);
    const double link_ms = launch.value("link_ms", 0.0);
    EXPECT_EQ(link_ms > 0, point.at("ranks") == 2);
    EXPECT_NEAR(launch.at("step_ms").get<double>(), 2 + link_ms, 0.02 * (2 + link_ms)) << point.dump();
    EXPECT_NEAR(launch.at("phases_ms").at("other").get<double>(), 2, 1e-6);
  }
  EXPECT_PRED2(holds, text_of(file("study/breakdown.svg")), "simulated computation");
}

}  // namespace
}  // namespace lockstep::cli::scale_test
