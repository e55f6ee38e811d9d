// `lockstep report`: one page about runs, with everything in it, and nothing of theirs taken for markup.
#include "tests/cli/program_test.h"

namespace lockstep::cli::report_test {
namespace {

class ReportCommand : public ProgramTest {
 protected:
  ReportCommand() { write_images("q.yaml", "mlp"); }
  void train(const std::string& name, const std::string& words = "") const {
    run("$L train " + file("q.yaml") + " --run-dir '" + file(name) + "' --set run.log_every=1 " + words);
  }
};

TEST_F(ReportCommand, shows_two_runs_beside_each_other_with_what_differs) {
  train("small");
  train("large", "--set rate.peak=0.07");
  const std::string output =
      run("$L report " + file("small") + " " + file("large") + " --output " + file("both.html"));
  EXPECT_PRED2(holds, output, "wrote " + file("both.html"));
  const std::string page = text_of(file("both.html"));
  for (const char* part : {"small", "large", "rate.peak", "0.07", "Training loss", "Evaluation: accuracy",
                           "Step time", "samples/s", "done"})
    EXPECT_PRED2(holds, page, part);
  const std::size_t differ = page.find("Settings that differ");
  const std::string table = page.substr(differ, page.find("</table>", differ) - differ);
  EXPECT_PRED2(holds, table, "rate.peak");
  EXPECT_FALSE(holds(table, "batch.global")) << "equal in both";
  for (const char* foreign : {"<script", "src=\"h", "src=\"/", "href=", "@import", "url("})
    EXPECT_FALSE(holds(page, foreign)) << foreign;
}

TEST_F(ReportCommand, writes_the_curves_as_a_figure_with_short_names) {
  train("seed=1,rate=low");
  train("seed=1,rate=high", "--set rate.peak=0.07");
  run("$L report " + file("seed=1,rate=low") + " " + file("seed=1,rate=high") + " --output " +
      file("both.svg"));
  const std::string figure = text_of(file("both.svg"));
  EXPECT_TRUE(figure.starts_with("<svg xmlns=")) << figure.substr(0, 80);
  for (const char* part :
       {">Training loss<", ">Evaluation: accuracy<", ">seconds<", ">rate=low<", ">rate=high<"})
    EXPECT_PRED2(holds, figure, part);
}

TEST_F(ReportCommand, shows_classes_and_samples_of_the_last_evaluation) {
  train("run");
  const std::string output = run("$L report " + file("run")), page = text_of(file("run/report.html"));
  for (const char* part : {"Accuracy by class", "Confusion matrix", "class 2",
                           "Samples with the largest losses", "src=\"data:image/png;base64,"})
    EXPECT_PRED2(holds, page, part);
  for (const char* part : {"training loss", "Classes with the lowest accuracy", "evaluation: accuracy"})
    EXPECT_PRED2(holds, output, part);
  run("$L eval " + file("run"));
  run("$L report " + file("run"));
  EXPECT_PRED2(holds, text_of(file("run/report.html")), ", the newest");
}

TEST_F(ReportCommand, names_and_notes_stay_text_and_damaged_lines_do_no_harm) {
  train("<b>bold<b>");
  std::ofstream(file("<b>bold<b>/metrics.jsonl"), std::ios::app)
      << "{\"event\":\"note\",\"text\":\"<script>alert(1)</script>\"}\n{\"event\":7}\n[]\nno JSON\n"
      << "{\"event\":\"step\",\"loss\":\"nan\",\"step_ms\":[1]}\n{\"event\":\"evaluation\",\"eval\":3}\n";
  run("$L report '" + file("<b>bold<b>") + "'");
  const std::string page = text_of(file("<b>bold<b>/report.html"));
  EXPECT_FALSE(holds(page, "<script")) << "a note became markup";
  EXPECT_FALSE(holds(page, "<b>")) << "a name became markup";
  EXPECT_PRED2(holds, page, "alert(1)");
}

TEST_F(ReportCommand, compares_folders_of_repeated_runs) {
  for (const std::string seed : {"1", "2"}) {
    train("slow/" + seed,
          "--set debug.straggler_rank=0 --set debug.straggler_factor=100 --set run.seed=" + seed);
    train("fast/" + seed, "--set run.seed=" + seed);
  }
  const std::string output =
      run("$L report --compare " + file("slow") + " " + file("fast") + " --output " + file("both.html"));
  for (const char* part : {"fast compared with slow", "mean of 2", "fast has ",
                           "times the throughput of slow", "accuracy of fast"})
    EXPECT_PRED2(holds, output, part);
  EXPECT_PRED2(holds, text_of(file("both.html")), "fast compared with slow");
  expect_refused(shell("$L report --compare " + file("slow")), 2, {"--compare needs two"});
}

TEST_F(ReportCommand, ranks_a_folder_with_its_failures) {
  train("sweep/a");
  train("sweep/b", "--set rate.peak=0.0001");
  EXPECT_EQ(shell("$L train " + file("q.yaml") + " --set rate.peak=1e30 --run-dir " + file("sweep/0")).code,
            7);
  const std::string output = run("$L report " + file("sweep") + " --rank-by loss");
  const auto loss = [&](const std::string& name) {
    return json_of(file("sweep/" + name + "/summary.json"))["eval"]["loss"];
  };
  EXPECT_PRED2(holds, output, loss("a") < loss("b") ? "Best: a" : "Best: b");
  for (const std::string& text : {output, text_of(file("sweep/report.html"))})
    for (const char* part : {"b: rate.peak=0.0001", "2 done, 1 failed", "diverge"})
      EXPECT_PRED2(holds, text, part);
  EXPECT_PRED2(holds, run("$L report " + file("sweep") + " --rank-by loss=max"),
               loss("a") < loss("b") ? "Best: b" : "Best: a");
  auto summary = json_of(file("sweep/a/summary.json"));
  summary["eval"]["brier"] = 0.1;
  std::ofstream(file("sweep/a/summary.json")) << summary;
  const std::string unknown = run("$L report " + file("sweep") + " --rank-by brier");
  EXPECT_PRED2(holds, unknown, "--rank-by brier=max");
  EXPECT_FALSE(holds(unknown, "Best:"));
  expect_refused(shell("$L report " + file("sweep") + " --rank-by los"), 2, {"'los'", "accuracy"});
}

TEST_F(ReportCommand, replaces_its_own_page_and_nothing_else) {
  train("run");
  run("$L report " + file("run"));
  run("$L report " + file("run"));
  write_text(file("mine.html"), "<!DOCTYPE html><p>mine");
  expect_refused(shell("$L report " + file("run") + " --output " + file("mine.html")), 2, {"mine.html"});
  expect_refused(shell("$L report " + file("run") + " --output " + file("page.json")), 2, {"HTML"});
  EXPECT_EQ(text_of(file("mine.html")), "<!DOCTYPE html><p>mine");
}

TEST_F(ReportCommand, and_watch_show_a_mistake_that_any_rank_has_logged) {
  run("mkdir " + file("run"));
  write_text(file("run/script.json"), R"({"command": ["train.py"]})");
  write_text(file("run/outcome.json"), R"({"status": "done"})");
  write_text(file("run/rank-0.log"), "epoch 1\n");
  const std::string warning =
      "10%\rlockstep: warning: ranks repeat batches\n  at train.py:7: step()\n  hint: use a sampler\n";
  write_text(file("run/rank-1.log"), warning + "lockstep: warning: a slow disk\n" + warning);
  const std::string screen = run("$L watch --once " + file("run"));
  for (const char* part : {"ranks repeat batches", "at train.py:7: step()", "Hint: use a sampler"})
    EXPECT_PRED2(holds, screen, part);
  EXPECT_EQ(screen.find("Warning"), screen.rfind("Warning")) << screen;
  run("$L report " + file("run"));
  EXPECT_PRED2(holds, text_of(file("run/report.html")), "ranks repeat batches");
}

TEST_F(ReportCommand, says_what_is_no_run) {
  expect_refused(shell("$L report"), 2, {"run directory"});
  expect_refused(shell("$L report " + file(".")), 2, {"is not a run directory"});
  expect_refused(shell("$L report " + file("nowhere")), 2, {"nowhere", "is not a run directory"});
}

}  // namespace
}  // namespace lockstep::cli::report_test
