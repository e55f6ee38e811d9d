// The report of a made-up study whose costs can be computed by hand.
#include "analysis/scaling/study_report.h"

#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>
#include <regex>
#include <set>

#include "analysis/scaling/machine.h"
#include "tests/analysis/scaling/made_study.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::scaling::study_report_test {
namespace {

/// Weak scaling on nodes of 2 ranks. Steps take 100, 110 and 200 ms; an epoch has 64,000 samples.
Study weak_study() {
  Study study = plan_study({.ranks = {2, 6, 16}, .modes = {Mode::weak}, .batch = 64});
  study.training = "train:\n  steps: 0\n  epochs: 36\n";
  measure_made(study, 3, [](const Point& point, int) {
    return even(100, point.ranks == 2 ? 0 : point.ranks == 6 ? 10 : 100);
  });
  for (Point& point : study.points) {
    point.nodes = point.ranks / 2;
    point.placement = {
        .hosts = {"n1"}, .machines = point.nodes, .threads = point.ranks, .cores = point.ranks};
    point.flops_per_sample = 1e9;
    point.steps_per_epoch = 64'000 / point.batch;
  }
  return study;
}

std::string file_of(const Study& study, const std::string& name) {
  const std::vector<ReportFile> files = report_files(study, study_report(study));
  return std::ranges::find(files, name, &ReportFile::name)->text;
}

TEST(StudyReport, states_flops_cost_and_the_largest_efficient_size) {
  Study study = weak_study();
  // 512 samples in 0.2 s; 36 x 125 steps take 900 s on 8 nodes and 16 cores.
  EXPECT_PRED2(holds, file_of(study, "scaling.md"),
               "| 8 | 16 | 2.56 (2.56 to 2.56) TFLOP/s | 4500 | 15.0 (15.0 to 15.0) min | 2.00 (2.00 to "
               "2.00) | 4.00 (4.00 to 4.00) |");
  EXPECT_PRED2(holds, file_of(study, "scaling.md"),
               "at least 0.8 up to 6 ranks on 3 nodes. It is below 0.8 with 16 ranks.");
  study.min_efficiency = 0.45;
  EXPECT_PRED2(holds, file_of(study, "scaling.md"), "up to 16 ranks on 8 nodes, the largest size measured");
  study.min_efficiency = 0.95;
  EXPECT_PRED2(holds, file_of(study, "scaling.md"), "below 0.95 already with 6 ranks");
}

/// Two algorithms by two compressors. int8 sends a quarter of the bytes, and is the fastest with the tree.
Study swept_study() {
  Wanted wanted{.ranks = {1, 2}, .modes = {Mode::weak}, .batch = 64};
  for (const std::string algorithm : {"ring", "tree"})
    for (const std::string compressor : {"none", "int8"})
      wanted.settings.push_back({"allreduce.name=" + algorithm, "compress.name=" + compressor});
  Study study = plan_study(wanted);
  const auto has = [](const Point& point, const char* value) {
    return holds(settings_text(point.settings), value);
  };
  measure_made(study, 3, [&](const Point& point, int) {
    return even(100, (has(point, "none") ? 40 : 0) + (has(point, "ring") ? 10 : 0));
  });
  for (Point& point : study.points)
    for (Launch& launch : point.launches)
      launch.wire_bytes = has(point, "none") ? 8e6 : has(point, "int8") ? 2e6 : 0;
  return study;
}

TEST(StudyReport, gives_the_bytes_sent_and_opens_with_its_conclusion) {
  const Study study = swept_study();
  EXPECT_PRED2(holds, file_of(study, "scaling.md"), "| MB sent |");
  EXPECT_PRED2(holds, file_of(study, "scaling.md"), "| 2.00 |");
  EXPECT_PRED2(holds, file_of(study, "scaling.csv"),
               ",wire_bytes_per_step,mean_wire_bytes_per_step,link_ms,busbw_gb_s,link_share,");
  EXPECT_PRED2(holds, file_of(study, "scaling.csv"), ",8e+06,,,0.16,,0\n");
  const std::vector<std::string> findings = study_report(study).findings;
  EXPECT_PRED2(holds, findings.front(), "(weak scaling): allreduce.name=tree, compress.name=int8, with");
  EXPECT_EQ(
      std::ranges::count_if(findings, [](const auto& each) { return each.starts_with("Weak scaling"); }), 2);
}

TEST(StudyReport, leads_with_its_result_on_one_screen) {
  Study study = swept_study();
  study.config = "debug:\n  link: 1600Mbit,1us  # --set\n";
  for (int note = 0; note < 50; ++note) study.add_note("Caveat " + std::to_string(note) + ".");
  const std::string screen = terminal_text(study_report(study)), page = file_of(study, "report.html");
  EXPECT_LE(std::ranges::count(screen, '\n'), 30);
  EXPECT_FALSE(std::regex_search(screen, std::regex(".{101}"))) << screen;
  // 8 MB in 50 ms.
  EXPECT_TRUE(std::regex_search(screen, std::regex("ring, none +2 +150 .* 8.00 +1280 +80.0\n"))) << screen;
  std::size_t at = 0;
  for (const char* part :
       {"; efficiency", "bottleneck on", "Highest throughput", "<svg", "is simulated", "Caveat 49"}) {
    EXPECT_LT(at, page.find(part)) << part;
    at = page.find(part);
  }
  EXPECT_EQ(page.find("network is simulated"), page.rfind("network is simulated"));
}

TEST(StudyReport, flags_an_efficiency_that_a_slow_reference_explains) {
  Study study = weak_study();
  EXPECT_FALSE(holds(terminal_text(study_report(study)), "implausible"));
  for (Launch& launch : study.points[0].launches) launch.step_ms = 440;
  EXPECT_PRED2(holds, terminal_text(study_report(study)), "efficiency of 4.00 on 6 ranks is implausible");
}

TEST(StudyReport, compares_each_swept_value_in_a_sentence) {
  // 150 ms against 110 ms and 140 ms.
  EXPECT_EQ(study_report(swept_study()).findings[1],
            "Changing one setting of allreduce.name=ring, compress.name=none on 2 ranks (weak scaling): "
            "compress.name=int8 has 1.36 (1.36 to 1.36) times the throughput; allreduce.name=tree has 1.07 "
            "(1.07 to 1.07) times the throughput.");
}

TEST(StudyReport, all_bars_of_the_breakdown_have_the_timed_step) {
  Study study = plan_study({.ranks = {4},
                            .modes = {Mode::weak},
                            .batch = 64,
                            .settings = {{"sync.name=bulk"}, {"sync.name=delayed"}}});
  measure_made(study, 1, [](const Point&, int) { return even(100, 7); });
  study.points[0].launches[0].step_ms = 153;
  study.points[1].launches[0].step_ms = 145;
  const std::string figure = file_of(study, "breakdown.svg");
  EXPECT_TRUE(holds(figure, ">153<") && holds(figure, ">145<") && !holds(figure, ">107<")) << figure;
}

TEST(StudyReport, one_swept_setting_selects_the_colours_and_one_the_markers) {
  const std::string figure = file_of(swept_study(), "speedup.svg");
  const std::regex line(R"re(fill="none" stroke="(#0072b2|#d55e00)")re");
  std::string colours;
  for (auto each = std::sregex_iterator(figure.begin(), figure.end(), line); each != std::sregex_iterator();
       ++each)
    colours += (*each)[1] == "#0072b2" ? 'a' : 'b';
  EXPECT_EQ(colours, "aabb");
  for (const char* text : {">allreduce.name=ring<", ">compress.name=int8<"})
    EXPECT_PRED2(holds, figure, text);
  EXPECT_FALSE(holds(figure, "weak scaling"));
  EXPECT_PRED2(holds, file_of(swept_study(), "breakdown.svg"), ">2 ranks x 64, tree, int8<");
}

TEST(StudyReport, stores_and_draws_the_evaluations_of_trainings) {
  Study study = swept_study();
  EXPECT_EQ(file_of(study, "curves.svg"), "");
  study.target = "accuracy 0.9";
  for (Point& point : study.points)
    point.target_runs = {
        {.reached = true, .steps = 9, .samples = 99, .seconds = 30, .evaluations = {{10, 0.5}, {30, 0.9}}}};
  const Study stored = read_study(study_text(study), "scaling.json");
  EXPECT_EQ(stored.points.back().target_runs.front().evaluations.back().value, 0.9);
  for (const char* text : {">seconds<", ">accuracy<", ">target<", ">compress.name=int8<"})
    EXPECT_PRED2(holds, file_of(stored, "curves.svg"), text);
}

TEST(StudyReport, each_curve_of_three_swept_settings_has_its_own_look_and_the_range_of_its_seeds) {
  Wanted wanted{.ranks = {2}, .modes = {Mode::weak}, .batch = 8};
  for (const char* first : {"a.x=1", "a.x=2", "a.x=3"})
    for (const char* second : {"b.y=1", "b.y=2"})
      for (const char* third : {"c.z=1", "c.z=2"}) wanted.settings.push_back({first, second, third});
  Study study = plan_study(wanted);
  study.target = "loss 1";
  for (Point& point : study.points) {
    point.launches = {made_launch(even(100), 2)};
    point.launches.front().wire_bytes = 1e6;
    for (const double last : {0.5, 0.9})
      point.target_runs.push_back({.reached = true,
                                   .steps = 2,
                                   .samples = 2,
                                   .seconds = 4 * last,
                                   .evaluations = {{1, 2, 1}, {2, last, 2}}});
  }
  const std::string figure = file_of(study, "curves.svg");
  const std::regex look(
      R"re(<g |class="band"|fill="none" stroke="#\w+" stroke-width="2" stroke-dasharray="[^"]*")re");
  std::vector<std::multiset<std::string>> panels;
  for (auto each = std::sregex_iterator(figure.begin(), figure.end(), look); each != std::sregex_iterator();
       ++each)
    each->str() == "<g " ? void(panels.emplace_back()) : void(panels.back().insert(each->str()));
  ASSERT_EQ(panels.size(), 2);
  for (const auto& panel : panels) {
    EXPECT_EQ(panel.count("class=\"band\""), 6);
    EXPECT_EQ(panel.size(), 12);
    EXPECT_EQ(std::set(panel.begin(), panel.end()).size(), 7);
  }
  EXPECT_PRED2(holds, figure, ">c.z=2<");
  EXPECT_PRED2(holds, file_of(study, "time-to-target.svg"), "(2.00 to 3.60 s)");
  EXPECT_PRED2(holds, file_of(study, "bytes.svg"), "sent by the busiest rank");
}

TEST(StudyReport, keeps_advice_out_of_the_text_to_paste_and_gives_one_communication_time) {
  const Study study = weak_study();
  EXPECT_PRED2(holds, file_of(study, "report.html"), "The all-reduce wait is 100 ms");
  EXPECT_PRED2(holds, file_of(study, "scaling.md"), "0.50 (0.50 to 0.50) | 100 (100 to 100) |");
  EXPECT_PRED2(holds, file_of(study, "report.html"), "Try larger batches");
  for (const char* name : {"scaling.md", "scaling.tex"})
    EXPECT_FALSE(holds(file_of(study, name), "Try ")) << name;
}

TEST(StudyReport, every_file_discloses_emulation) {
  Study study = weak_study();
  study.outlook.points = {{.mode = Mode::weak, .ranks = 64, .batch = 2048, .step_ms = 250}};
  for (Point& point : study.points) {
    point.target_runs = {
        {.reached = true, .steps = 1, .samples = 1, .seconds = 1, .evaluations = {{1, 0.5}}}};
    for (Launch& launch : point.launches) launch.wire_bytes = 1e6;
  }
  for (const bool emulated : {false, true}) {
    if (emulated) {
      study.config = "debug:\n  step_ms: 100  # --set\n";
      study.points[2].placement.machines = 1;
      study.points[2].placement.cores = 2;
    }
    for (const ReportFile& file : report_files(study, study_report(study)))
      for (const char* part : {"sleep 100 ms", "emulated: 8 hosts", "Cores are shared"}) {
        const std::string text = std::regex_replace(file.text, std::regex("</text>\n<text[^>]*>"), " ");
        EXPECT_EQ(holds(text, part), emulated) << file.name << ": " << part;
      }
  }
}

TEST(StudyReport, the_ideal_line_is_straight_and_the_forecast_dashed_with_a_band) {
  Study study = weak_study();
  const std::string measured = file_of(study, "speedup.svg");
  EXPECT_EQ(file_of(study, "forecast.svg"), "");
  study.outlook.points = {{.mode = Mode::weak,
                           .ranks = 1024,
                           .batch = 32768,
                           .step_ms = 250,
                           .speedup = 400,
                           .nodes = 512,
                           .speedup_low = 300,
                           .speedup_high = 500}};
  EXPECT_EQ(file_of(study, "speedup.svg"), measured);
  const std::string svg = file_of(study, "forecast.svg");
  for (const char* part :
       {"xmlns=", "stroke-dasharray=\"6 4\"", "class=\"band\"", "nodes (2 ranks per node)"})
    EXPECT_PRED2(holds, svg, part);
  std::smatch path;
  ASSERT_TRUE(std::regex_search(
      svg, path,
      std::regex(R"re("M(\S+) (\S+)L(\S+) (\S+)L\S+ \S+L(\S+) (\S+)" fill="none" stroke="#777777")re")));
  const auto slope = [&](std::size_t to) {
    return (std::stod(path[to + 1]) - std::stod(path[2])) / (std::stod(path[to]) - std::stod(path[1]));
  };
  EXPECT_NEAR(slope(3), slope(5), 0.01);
}

TEST(StudyReport, statistical_efficiency_needs_every_seed_to_reach_the_target) {
  Study study = weak_study();
  study.points[0].target_runs = {{.reached = true, .steps = 300, .samples = 19200, .seconds = 30}};
  study.points[1].target_runs = {{.reached = true, .steps = 200, .samples = 38400, .seconds = 20}};
  study.points[2].target_runs = {{.reached = true, .steps = 50, .samples = 25600, .seconds = 10},
                                 {.seed = 2, .steps = 4500}};
  const std::string text = file_of(read_study(study_text(study), "scaling.json"), "scaling.md");
  EXPECT_PRED2(holds, text, "| 2.73 (2.73 to 2.73) | 200 | 38400 | 0.50 | 20.0 s | 1.50 |");
  EXPECT_PRED2(holds, text, "| 4.00 (4.00 to 4.00) | reached in 1 of 2 | - | - | - | - |");
  study.points[2].target_runs = {{.diverged = true}};
  EXPECT_PRED2(holds, file_of(study, "scaling.md"), "not reached (diverged)");
}

TEST(StudyReport, without_its_smallest_point_the_next_is_the_reference) {
  Study study = weak_study();
  study.points[0].launches.clear();
  for (const char* part : {"1.47 (1.47 to 1.47) times the throughput of 6 ranks", "Not measured: 2 ranks"})
    EXPECT_PRED2(holds, file_of(study, "scaling.md"), part);
}

TEST(StudyReport, charges_allocated_cores_and_discloses_mixed_hardware) {
  Study study = weak_study();
  for (Point& point : study.points) point.placement.hardware = {"old"};
  EXPECT_FALSE(holds(file_of(study, "scaling.md"), "kinds of node"));
  study.points[2].placement.hardware = {"new"};
  study.points[2].placement.allocated_cores = 64;
  const std::string text = file_of(read_study(study_text(study), "scaling.json"), "scaling.md");
  EXPECT_PRED2(holds, text, "different kinds of node: new (ranks: 16); old (ranks: 2, 6).");
  EXPECT_PRED2(holds, text, "| 2.00 (2.00 to 2.00) | 16.0 (16.0 to 16.0) |");
}

TEST(StudyReport, names_an_efficient_forecast_size_only_if_the_measurements_agree) {
  Study study = weak_study();
  study.outlook.points = {{.mode = Mode::weak,
                           .ranks = 40,
                           .batch = 1280,
                           .step_ms = 100,
                           .speedup = 40,
                           .nodes = 20,
                           .speedup_low = 20,
                           .speedup_high = 50}};
  // 36 x 50 steps take 180 s on 20 nodes.
  EXPECT_PRED2(holds, file_of(study, "scaling.md"), "| 1.00 (0.800 to 2.00) |");
  const auto claims = [&](double least, const std::vector<CheckedPoint>& checks) {
    study.min_efficiency = least;
    study.outlook.checks = checks;
    return holds(file_of(study, "scaling.md"), "whole range of the forecast keeps");
  };
  const CheckedPoint six{Mode::weak, 6, 110, 110}, sixteen{Mode::weak, 16, 200, 200};
  EXPECT_TRUE(claims(0.45, {six, sixteen}));
  EXPECT_FALSE(claims(0.8, {six, sixteen}));
  EXPECT_FALSE(claims(0.45, {sixteen})) << "one point is no evidence";
  EXPECT_FALSE(claims(0.45, {six, {Mode::weak, 16, 200, 100}}));
  study.outlook.points.front().speedup_low = 17;
  EXPECT_FALSE(claims(0.45, {six, sixteen})) << "the range straddles the limit";
  study.outlook.points.front().speedup_low = 40;
  study.outlook.points.front().ranks = 65;
  EXPECT_FALSE(claims(0.45, {six, sixteen})) << "more than four times the measured size";
}

TEST(Placement, counts_a_shared_gpu_once) {
  const ScratchDirectory records;
  for (int rank = 0; rank < 5; ++rank)
    std::ofstream(records.path() + "/" + std::to_string(rank))
        << "/proc/sys/kernel/hostname:n" << rank / 4
        << "\n/proc/self/status:Cpus_allowed_list:\t0\nvisible_gpus:0,1\n";
  const auto gpus = [&](GpuSharing sharing) {
    Point point{.ranks = 5};
    read_placement(records.path(), 0, point, sharing);
    return point.placement.gpus;
  };
  EXPECT_EQ(gpus({}), 5);
  EXPECT_EQ(gpus({.allowed = true}), 3);
  EXPECT_EQ(gpus({.allowed = true, .index = 1}), 2);
}

TEST(Latex, special_characters_stay_text) {
  EXPECT_EQ(report::latex_text("a_b 5% & #$ {x} \\ ~^ <|> [1]* --x é 日"),
            R"(a\_b 5\% \& \#\$ \{x\} \textbackslash{} \~{}\^{} $<$$|$$>$ {[}1]{*} -{}-x é ?)");
}

TEST(Placement, counts_hosts_machines_and_the_cores_that_threads_could_use) {
  const ScratchDirectory records;
  int ranks = 0;
  const auto record = [&](const char* host, const char* machine, const char* cores) {
    std::ofstream(records.path() + "/" + std::to_string(ranks++))
        << "/proc/sys/kernel/hostname:" << host << "\n/proc/sys/kernel/random/boot_id:" << machine
        << "\n/proc/self/status:Cpus_allowed_list:\t" << cores << "\n";
  };
  record("n1", "a", "0-1");
  record("n2", "a", "1,4");
  record("n3", "b", "0-63");
  Point point{.ranks = 3}, unrecorded{.ranks = 4};
  read_placement(records.path(), 2, point);
  EXPECT_EQ(
      std::vector({point.nodes, point.placement.machines, point.placement.threads, point.placement.cores}),
      std::vector({3, 2, 6, 5}));
  read_placement(records.path(), 2, unrecorded);
  EXPECT_EQ(unrecorded.nodes, 0);
  EXPECT_EQ(host_list({"g08", "g09", "g10", "g12", "login", "n10", "n9", "x1"}),
            "login,g[08-10,12],n[9-10],x1");
}

TEST(StudyReport, many_variants_leave_the_winner_in_the_terminal_and_four_figures_on_the_open_page) {
  Wanted wanted{.ranks = {1, 2}, .modes = {Mode::strong, Mode::weak}, .batch = 64};
  for (char name = 'a'; name <= 'i'; ++name)
    wanted.settings.push_back({std::string("allreduce.name=way_") + name});
  Study study = plan_study(wanted);
  measure_made(study, 3, [](const Point& point, int) {
    return even(100, holds(settings_text(point.settings), "way_i") ? 1 : 50);
  });
  const Table summary = study_report(study).summary;
  EXPECT_EQ(summary.rows.size(), 12U);
  EXPECT_EQ(std::ranges::count(summary.rows, "way_i", [](const auto& row) { return row.at(1); }), 2);
  const std::string page = file_of(study, "report.html"), open = page.substr(0, page.find("<details>"));
  for (const char* figure : {"Efficiency", "Step time breakdown"}) EXPECT_PRED2(holds, open, figure);
  EXPECT_FALSE(holds(open, "<table") || holds(open, "Speed-up\""));
  EXPECT_PRED2(holds, page, "<table");
}

}  // namespace
}  // namespace lockstep::scaling::study_report_test
