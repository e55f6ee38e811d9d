// `lockstep predict`: from files to answers. What it says agrees with `lockstep eval`, whatever file holds
// the samples and whatever file takes the answers.
#include <algorithm>
#include <cmath>
#include <filesystem>

#include "data/hdf5/hdf5_file.h"
#include "tests/cli/png_text.h"
#include "tests/cli/predict_test.h"

namespace lockstep::cli::predict_test {
namespace {

TEST_F(Predict, answers_are_those_of_an_evaluation_in_every_format) {
  write_images("c.yaml", "{name: cnn, cnn: {channels: [4]}}");
  train(file("c.yaml"), "");
  run("$L eval " + file("run") + " --predictions " + file("eval.h5"));
  std::vector<float> scores(66), said(66);
  data::Hdf5File::open(file("eval.h5")).dataset("/prediction").read(flat(std::span(scores)));
  static_cast<void>(answers(file("images.h5"), "h5"));
  const auto written = data::Hdf5File::open(file("answers.h5"));
  written.dataset("/probability").read(flat(std::span(said)));
  std::vector<std::int32_t> classes(22);
  written.dataset("/class").read(flat(std::span(classes)));
  EXPECT_EQ(written.dataset("/file").read_texts(0, 22).back(), file("images.h5"));
  const auto csv = rows_of(answers(file("images.h5")));
  static_cast<void>(answers(file("images.h5"), "jsonl"));
  const auto lines = lines_of(file("answers.jsonl"));
  ASSERT_EQ(lines.size(), 22U);
  for (std::size_t i = 0; i < 22; ++i) {
    const float* row = scores.data() + 3 * i;
    const double sum = std::exp(row[0]) + std::exp(row[1]) + std::exp(row[2]);
    for (std::size_t each = 0; each < 3; ++each)
      EXPECT_NEAR(said[3 * i + each], std::exp(row[each]) / sum, 1e-5);
    const auto best = std::max_element(row, row + 3) - row;
    EXPECT_EQ(classes[i], best);
    EXPECT_EQ(csv[i + 1][2], "class " + std::to_string(best));
    EXPECT_EQ(lines[i].at("prediction"), "class " + std::to_string(best));
    EXPECT_EQ(lines[i].at("sample"), i);
  }
}

TEST_F(Predict, data_of_the_training_may_be_gone) {
  write_images("c.yaml", "{name: cnn, cnn: {channels: [4]}}");
  train(file("c.yaml"), "");
  const std::string before = answers(file("images.h5"));
  run("mv " + file("images.h5") + " " + file("other.h5") + " && rm " + file("answers.csv"));
  std::string after = answers(file("other.h5"));
  for (std::size_t at = 0; (at = after.find("other.h5", at)) != std::string::npos;)
    after.replace(at, 8, "images.h5");
  EXPECT_EQ(after, before);
}

TEST_F(Predict, a_network_fine_tuned_on_pictures_names_the_classes_of_new_ones) {
  const auto paint = [&](const std::string& name, int side, const std::array<std::uint8_t, 3>& colour) {
    std::filesystem::create_directories(std::filesystem::path(file(name)).parent_path());
    write_text(file(name), png_text(side, colour));
  };
  for (int i = 0; i < 20; ++i) {
    const auto shade = static_cast<std::uint8_t>(150 + 5 * i);
    paint("photos/grass/" + std::to_string(i) + ".png", 20, {20, shade, 40});
    paint("photos/sea/" + std::to_string(i) + ".png", 20, {20, 40, shade});
  }
  paint("new/a.png", 33, {10, 220, 30});
  paint("new/b.png", 18, {30, 30, 200});
  const std::string quick = " --set model.resnet.depth=20 --set train.epochs=0 --set train.steps=";
  run("$L data generate noise_images --output " + file("base.h5") + " --train 32 --test 8 --side 16");
  run("$L train cifar_resnet20 --set data.files=" + file("base.h5") + quick + "2 --set batch.global=16" +
      kDevice + " --run-dir " + file("base"));
  // The four commands of the docs, from here on three.
  run("$L data import images --input " + file("photos") + " --size 16 --output " + file("photos.h5"));
  const std::string output = train("cifar_resnet20", "--set init.weights=" + file("base") +
                                                         " --set data.files=" + file("photos.h5") + quick +
                                                         "30 --set batch.global=12 --set rate.peak=0.005");
  EXPECT_PRED2(holds, output, "linear.weight") << "the last layer is new";
  const auto rows = rows_of(answers(file("new")));
  ASSERT_EQ(rows.size(), 3U);
  EXPECT_EQ(rows[1][1], "grass");
  EXPECT_EQ(rows[2][1], "sea");
  EXPECT_PRED2(holds, run("$L predict " + file("run") + " " + file("new/b.png")), "sea ");
}

/// Makes `/name` of `fields` in the file.
void write_fields(const data::Hdf5File& out, const std::string& name, const Shape& shape,
                  std::vector<float>& fields) {
  data::Hdf5File(out).make_dataset(name, Dtype::f32, shape).write_rows(0, shape[0], flat(std::span(fields)));
}

TEST_F(Predict, coarse_fields_are_refined_as_in_training_in_their_own_units) {
  std::vector<float> whole(std::size_t{8} * 64), coarse(std::size_t{8} * 16);
  for (std::size_t i = 0; i < coarse.size(); ++i) {
    coarse[i] = 270 + static_cast<float>(i * 7 % 20);
    const std::size_t corner = i / 4 * 16 + i % 4 * 2;  // of its square of four
    for (const std::size_t place : {corner, corner + 1, corner + 8, corner + 9}) whole[place] = coarse[i];
  }
  auto known = data::Hdf5File::create(file("known.h5")), asked = data::Hdf5File::create(file("coarse.h5"));
  for (const char* split : {"/train", "/test"}) {
    known.make_group(split);
    write_fields(known, std::string(split) + "/t2m", {8, 8, 8}, whole);
    known.set_attribute(std::string(split) + "/t2m", "units", "K");
  }
  write_fields(asked, "/t2m", {8, 4, 4}, coarse);
  known.close();
  asked.close();
  write_text(file("sr.yaml"),
             "model: {name: unet, unet: {channels: 4, levels: 1}}\nloss: mse\ndata: {files: [" +
                 file("known.h5") +
                 "], downsample: 2, mean: [280], deviation: [6]}\nbatch: {global: 4}\n"
                 "train: {steps: 2}\nrate: {peak: 1e-3}\n");
  train(file("sr.yaml"), "");
  run("$L eval " + file("run") + " --predictions " + file("eval.h5"));
  static_cast<void>(answers(file("coarse.h5"), "h5"));
  std::vector<float> expected(whole.size()), said(whole.size());
  data::Hdf5File::open(file("eval.h5")).dataset("/prediction").read(flat(std::span(expected)));
  const auto prediction = data::Hdf5File::open(file("answers.h5")).dataset("/prediction");
  prediction.read(flat(std::span(said)));
  for (std::size_t i = 0; i < said.size(); ++i) ASSERT_NEAR(said[i], expected[i], 1e-3) << i;
  EXPECT_PRED2(holds, run("$L predict " + file("run") + " " + file("coarse.h5")), " K\n");
  expect_refused(shell("$L predict " + file("run") + " " + file("coarse.h5") + " -o " + file("a.csv")), 2,
                 {"a.csv", ".h5"});
}

TEST_F(Predict, texts_are_answered_with_what_comes_next) {
  write_gpt("g.yaml");
  train(file("g.yaml"), "--set train.steps=150 --set model.gpt2.dropout=0");
  write_text(file("a.txt"), "to be or not to b");
  EXPECT_EQ(rows_of(answers(file("a.txt")))[1][1], "e");
}

TEST_F(Predict, a_run_stands_for_recipe_and_weights) {
  write_images("c.yaml", "{name: cnn, cnn: {channels: [4]}}");
  train(file("c.yaml"), "--set eval.every_steps=2");
  const auto figures = [](const std::string& output) {
    return output.substr(output.find("eval     "), output.find(" (") - output.find("eval     "));
  };
  const std::string old = run("$L eval " + file("c.yaml") + " --weights " + file("run"));
  const std::string alone = run("$L eval " + file("run"));
  EXPECT_EQ(figures(alone), figures(old));
  EXPECT_PRED2(holds, alone, "step-6, the newest");
  const std::string best = json_of(file("run/summary.json")).at("best").at("step").dump();
  EXPECT_PRED2(holds, run("$L eval " + file("run/checkpoints/best")), "step-" + best + ", the best one");
  EXPECT_PRED2(holds, run("$L export " + file("run/checkpoints/best") + " " + file("w.h5")), "step-" + best);
}

TEST_F(Predict, other_samples_and_places_are_refused_by_name) {
  write_images("c.yaml", "{name: cnn, cnn: {channels: [4]}}");
  train(file("c.yaml"), "");
  const std::string predict = "$L predict " + file("run") + " ";
  write_text(file("a.png"), png_text(6, {1, 2, 3}));
  expect_refused(shell(predict + file("a.png")), 3, {"a.png", "f32 [1, 6, 6]"});
  expect_refused(shell(predict + file("none.png")), 3, {"none.png"});
  expect_refused(shell(predict), 2, {"no input file"});
  expect_refused(shell(predict + file("images.h5") + " -o " + file("a.xlsx")), 2, {"a.xlsx", ".csv"});
  write_text(file("mine.csv"), "a,b\n");
  expect_refused(shell(predict + file("images.h5") + " -o " + file("mine.csv")), 3, {"mine.csv"});
  EXPECT_EQ(text_of(file("mine.csv")), "a,b\n");
  expect_refused(shell("$L predict " + file("c.yaml") + " " + file("images.h5")), 2, {"--weights"});
}

}  // namespace
}  // namespace lockstep::cli::predict_test
