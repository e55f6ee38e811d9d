// Importing a file of another program changes nothing of what training reads from it.
#include "imports.h"
#include "sample_files.h"

namespace lockstep::data::import_samples_test {
namespace {

class ImportSamples : public SampleFiles {
 protected:
  Written import(const Given& given = {}) {
    raw_.reset();
    return run("hdf5", with({{"input", folder_.file("a.h5")}, {"output", folder_.file("o.h5")}}, given));
  }
  [[nodiscard]] std::unique_ptr<Dataset> imported(const std::string& split = "train") const {
    return open_hdf5({folder_.file("o.h5")}, split);
  }
};

TEST_F(ImportSamples, every_split_holds_what_training_reads_from_the_file) {
  const std::vector<const char*> texts{"ant", "emu", "dog", "emu", "ant", "dog"};
  put_images(fresh(), "x_train", {1, 2, 0});
  put_texts(*raw_, "y_train", texts);
  put_images(*raw_, "x_val", {1, 2, 0});
  put_texts(*raw_, "y_val", texts);
  EXPECT_EQ(import().splits, (Splits{{"train", 6}, {"validation", 6}}));
  const auto set = imported();
  const Given plain{{"normalise", "false"}};
  const Fed fed = feed(*set, plain);
  EXPECT_EQ(fed.spec.input, (Shape{3, 5, 6}));
  EXPECT_EQ(fed.images, feed(*open({}, "train"), plain).images);
  EXPECT_EQ(fed.labels, (std::vector<std::int32_t>{0, 2, 1, 2, 0, 1}));
  EXPECT_EQ(set->fact("class_names"), "ant\ndog\nemu");
  EXPECT_EQ(set->classes(), 3);
  EXPECT_EQ(std::ranges::count(set->fact("mean"), ','), 2) << "one mean a channel";
}

TEST_F(ImportSamples, validation_gets_its_part_of_every_class) {
  put_images(fresh(), "x");
  raw_->put_numbers("y", H5T_STD_I32LE, {kRows, 1}, kLabels);
  const Given half{{"validation_fraction", "0.5"}};
  for (const Given& more : {Given{}, Given{{"tensors", "[x=/x, label=/y]"}}}) {
    EXPECT_EQ(import(with(half, more)).splits, (Splits{{"train", 3}, {"validation", 3}}));
    const std::string name = more.empty() ? "y" : "label";
    for (const char* split : {"train", "validation"}) {
      auto labels = stored<std::int32_t>(*imported(split), name);
      std::ranges::sort(labels);
      EXPECT_EQ(labels, (std::vector<std::int32_t>{0, 1, 2})) << split;
    }
  }
}

TEST_F(ImportSamples, validation_gets_the_end_of_a_text) {
  std::vector<double> text(20);
  std::iota(text.begin(), text.end(), 0.0);
  fresh().put_numbers("tokens", H5T_STD_U16LE, {20}, text);
  put_text_attribute(*raw_, "/", "classes", "20");
  put_text_attribute(*raw_, "/", "tokenizer", "{}");
  EXPECT_EQ(import({{"validation_fraction", "0.1"}}).splits, (Splits{{"train", 18}, {"validation", 2}}));
  EXPECT_EQ(stored<std::uint16_t>(*imported("validation"), "tokens"), (std::vector<std::uint16_t>{18, 19}));
  EXPECT_EQ(imported()->fact("tokenizer"), "{}");
}

TEST_F(ImportSamples, validation_gets_the_nearest_whole_number_of_tokens) {
  const auto held_back = [&](hsize_t tokens, const char* fraction) {
    fresh().put_numbers("tokens", H5T_STD_U16LE, {tokens}, std::vector<double>(tokens));
    put_text_attribute(*raw_, "/", "classes", "20");
    const auto splits = import({{"validation_fraction", fraction}}).splits;
    return splits.size() < 2 ? 0 : splits[1].second;
  };
  EXPECT_EQ(held_back(49, "0.02"), 1) << "0.98 of a token; 49 times a 49th is less than 1";
  EXPECT_EQ(held_back(9, "0.04"), 0);
  EXPECT_EQ(held_back(2, "0.9"), 1) << "something is left to train on";
}

TEST_F(ImportSamples, named_datasets_are_read_in_the_same_forms) {
  put_images(fresh(), "pictures", {1, 2, 0});
  put_texts(*raw_, "species", {"ant", "emu", "dog", "emu", "ant", "dog"});
  const auto written = import({{"tensors", "[image=/pictures, label=/species]"}});
  EXPECT_TRUE(std::ranges::any_of(written.notes, [](const std::string& note) {
    return note.find("channels last") != std::string::npos;
  }));
  const auto set = imported();
  EXPECT_EQ(set->sample()[0].shape, (Shape{3, 5, 6}));
  EXPECT_EQ(stored<std::int32_t>(*set, "label"), (std::vector<std::int32_t>{0, 2, 1, 2, 0, 1}));
  EXPECT_EQ(set->fact("class_names"), "ant\ndog\nemu");
}

TEST_F(ImportSamples, mean_is_that_of_the_input_or_tells_whose_it_is) {
  const auto mean_beside = [&](const char* name, const char* other) {
    fresh().put_numbers(name, H5T_IEEE_F32LE, {1, 2, 2}, {1.5, 2, 3, 4});
    raw_->put_numbers(other, H5T_IEEE_F32LE, {1, 2, 2}, {280, 281, 282, 283});
    (void)import();
    return imported()->fact("mean");
  };
  EXPECT_EQ(std::stod(mean_beside("msl", "t2m")), 2.625);
  const auto field = [&](const char* name) {
    const Options settings = loader_options({{"target", name}, {"downsample", "2"}});
    return make_assembler(*imported(), settings, {.train = true})->spec().samples;
  };
  EXPECT_EQ(field("msl"), 1);
  EXPECT_TRUE(mentions(error_of([&] { (void)field("t2m"); }), "the stored mean was computed for 'msl'"));
  EXPECT_EQ(std::stod(mean_beside("target", "t2m")), 281.5);
  EXPECT_EQ(std::stod(mean_beside("t2m", "input")), 281.5);
}

TEST_F(ImportSamples, mean_is_that_of_the_input_in_any_order_of_tensors) {
  fresh().put_numbers("m", H5T_STD_U8LE, {2, 1, 2}, {0, 1, 1, 1});
  raw_->put_numbers("x", H5T_IEEE_F32LE, {2, 1, 2}, {280, 281, 282, 283});
  (void)import({{"tensors", "[mask=/m, image=/x]"}});
  EXPECT_EQ(std::stod(imported()->fact("mean")), 281.5);
}

TEST_F(ImportSamples, places_held_back_need_named_datasets) {
  put_images(fresh(), "x");
  raw_->put_numbers("y", H5T_STD_I32LE, {kRows}, kLabels);
  EXPECT_EQ(error_of([&] { (void)import({{"held_back", "[0]"}}); }).fault(), Fault::config);
}

}  // namespace
}  // namespace lockstep::data::import_samples_test
