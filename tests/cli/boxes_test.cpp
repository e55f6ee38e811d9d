// A detector on generated weather maps: evaluation on several ranks, the formats of predict, and the report.
#include "data/hdf5/hdf5_file.h"
#include "tests/cli/program_test.h"

namespace lockstep::cli::boxes_test {
namespace {

class Boxes : public ProgramTest {
 protected:
  void write_recipe(const std::string& data) const {
    write_text(
        file("a.yaml"),
        "model: {name: detector, detector: {channels: [8, 16]}}\nloss: detection\ndata: {" + data +
            "}\nbatch: {global: 4, microbatch: 4}\ntrain: {steps: 80}\noptimizer: adamw\nrate: {peak: 0.01}\n"
            "device: " LOCKSTEP_TEST_DEVICE "\n");
  }
  [[nodiscard]] std::string here(const std::string& command) const {
    return "cd " + file("") + " && " + command;
  }
};

TEST_F(Boxes, evaluation_predictions_and_the_report_agree) {
  write_recipe(
      "files: [maps.h5], generate: weather, generate_with: {task: boxes, train: 64, test: 13, height: 32, "
      "width: 48}, shift_axes: [-1]");
  EXPECT_PRED2(holds, run(here("$L train a.yaml --run-dir run")), "16 samples are unlabelled");
  const std::string alone = run(here("$L eval run"));
  const Json evaluation = json_of(file("run/evaluation.json"));
  EXPECT_GT(evaluation["eval"]["average_precision"], 0.02);
  run(here("$MPI -n 3 $L eval run"));
  EXPECT_EQ(json_of(file("run/evaluation.json"))["box_classes"], evaluation["box_classes"]);

  run(here("$L predict run maps.h5 --min-score 0.001 --output all.csv"));
  run(here(
      "$MPI -n 3 $L predict run maps.h5 --min-score 0.001 --output all.csv"));  // replaces its own output
  const std::string from_file = run(here("$L eval maps.h5 --detections all.csv"));
  EXPECT_EQ(from_file.substr(from_file.find("Average precision")),
            alone.substr(alone.find("Average precision")));

  run(
      here("$L predict run maps.h5 --min-score 0.05 -o a.jsonl && $L predict run maps.h5 --min-score 0.05 -o "
           "a.h5"));
  const std::vector<Json> lines = lines_of(file("a.jsonl"));
  const auto stored = data::Hdf5File::open(file("a.h5")).dataset("/boxes");
  std::vector<float> values(static_cast<std::size_t>(stored.storage().shape.count()));
  stored.read(flat(std::span(values)));
  ASSERT_EQ(lines.size(), 13U);
  std::size_t boxes = 0;
  for (std::size_t sample = 0; sample < lines.size(); ++sample) {
    std::size_t at = sample * values.size() / lines.size();
    for (const Json& box : lines[sample]["boxes"]) {
      for (const char* key : {"ymin", "xmin", "ymax", "xmax", "class"})
        EXPECT_EQ(box[key].get<float>(), values[at++]);
      ++boxes;
    }
  }
  EXPECT_GT(boxes, 0U);

  run(here("$L report run"));
  for (const char* part :
       {"Average precision by class", "True and predicted boxes", "atmospheric river", "stroke-dasharray"})
    EXPECT_PRED2(holds, text_of(file("run/report.html")), part);
}

TEST_F(Boxes, a_bad_detection_is_rejected_with_its_row) {
  run(here("$L data generate weather --task boxes --train 1 --test 2 --side 16 --output maps.h5"));
  for (const char* row : {"2,0,0,4,4,0,0.5", "0,0,0,4,4,3,0.5", "0,5,0,4,4,0,0.5", "0,0,0,4,4,0,nan"}) {
    write_text(file("a.csv"),
               std::string("sample,ymin,xmin,ymax,xmax,class,score\n0,0,0,4,4,0,0.5\n") + row + "\n");
    expect_refused(shell(here("$L eval maps.h5 --detections a.csv")), static_cast<int>(Fault::data),
                   {"a.csv", "row 3"});
  }
}

}  // namespace
}  // namespace lockstep::cli::boxes_test
