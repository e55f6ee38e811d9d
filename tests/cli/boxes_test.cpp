// A detector on generated weather maps: evaluation on several ranks, the formats of predict, and the report.
#include <spdlog/fmt/fmt.h>

#include "data/hdf5/hdf5_file.h"
#include "tests/cli/png_text.h"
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

TEST_F(Boxes, coco_results_on_an_imported_set_score_as_in_pycocotools) {
  for (const char* name : {"a.png", "b.png"}) write_text(file(name), png_text(32, {0, 0, 0}));
  write_text(file("instances_val.json"),
             R"({"categories": [{"id": 17, "name": "nut"}, {"id": 3, "name": "bolt"}],
    "images": [{"id": 90, "file_name": "a.png"}, {"id": 7, "file_name": "b.png"}],
    "annotations": [{"id": 1, "image_id": 90, "category_id": 17, "bbox": [0, 0, 8, 8], "area": 64, "iscrowd": 0},
      {"id": 2, "image_id": 90, "category_id": 17, "bbox": [10, 10, 20, 20], "area": 400, "iscrowd": 1},
      {"id": 3, "image_id": 7, "category_id": 17, "bbox": [4, 4, 10, 20], "area": 200, "iscrowd": 0},
      {"id": 4, "image_id": 7, "category_id": 3, "bbox": [20, 2, 6, 6], "area": 36, "iscrowd": 0}]})");
  write_text(file("results.json"),
             R"([{"image_id": 90, "category_id": 17, "bbox": [12, 12, 5, 5], "score": 0.9},
    {"image_id": 90, "category_id": 17, "bbox": [0, 20, 8, 8], "score": 0.5},
    {"image_id": 7, "category_id": 17, "bbox": [4, 5, 10, 17.5], "score": 0.5},
    {"image_id": 90, "category_id": 17, "bbox": [1, 0, 8, 8], "score": 0.4},
    {"image_id": 7, "category_id": 3, "bbox": [21, 2, 6, 6], "score": 0.3}])");
  run(here("$L data import images --input . --size 8 --output set.h5"));
  const std::string output = run(here("$L eval set.h5 --detections results.json"));
  EXPECT_NEAR(std::stod(after(output, "average_precision ")), 0.91749, 1e-4) << output;
  EXPECT_NEAR(std::stod(after(output, "ap50_95 ")), 0.55099, 1e-4);
  write_text(file("results.json"),
             R"([{"image_id": 7, "category_id": 1, "bbox": [0, 0, 1, 1], "score": 1}])");
  expect_refused(shell(here("$L eval set.h5 --detections results.json")), static_cast<int>(Fault::data),
                 {"category_id 1"});
}

TEST_F(Boxes, evaluation_during_training_does_not_count_difficult_objects) {
  const auto object = [](int low, int high, int difficult) {
    return fmt::format(
        "<object><name>nut</name><difficult>{2}</difficult><bndbox><xmin>{0}</xmin><ymin>{0}</ymin>"
        "<xmax>{1}</xmax><ymax>{1}</ymax></bndbox></object>",
        low, high, difficult);
  };
  for (const std::string name : {"a", "b", "c", "d", "e"}) {
    write_text(file(name + ".png"), png_text(32, {0, 0, 0}));
    write_text(file(name + ".xml"),
               "<annotation>" + object(9, 15, 0) + object(14, 30, name < "c" ? 1 : 0) + "</annotation>");
  }
  run(here("$L data import images --input . --size 32 --test-fraction 0 --output set.h5"));
  write_recipe("files: [set.h5], size: 16, crop: resized");
  run(
      here("$MPI -n 2 $L train a.yaml --run-dir run --set train.steps=1 --set batch.microbatch=2 --set "
           "eval.split=train"));
  EXPECT_EQ(json_of(file("run/evaluation.json"))["box_classes"][0]["boxes"], 8);
}

TEST_F(Boxes, a_table_of_detections_may_count_from_the_first_label_and_have_decimal_commas) {
  auto set = data::Hdf5File::create(file("set.h5"));
  std::vector<float> pixels(256), boxes{1, 1, 9, 9, 1, 8, 8, 12, 12, 2};
  set.make_dataset("/images", Dtype::f32, Shape{1, 1, 16, 16}).write_rows(0, 1, flat(std::span(pixels)));
  set.make_dataset("/boxes", Dtype::f32, Shape{1, 2, 5}).write_rows(0, 1, flat(std::span(boxes)));
  set.close();
  for (const char* table : {"sample;ymin;xmin;ymax;xmax;class;score\n0;1,125;1;9;9;1;0,9\n",
                            "sample,ymin,xmin,ymax,xmax,class,name,score\n0,8,8,12,12,1,class 2,0.9\n"}) {
    write_text(file("a.csv"), table);
    EXPECT_PRED2(holds, run(here("$L eval set.h5 --set data.first_label=1 --detections a.csv")),
                 "average_precision 0.5");
  }
}

}  // namespace
}  // namespace lockstep::cli::boxes_test
