#include "analysis/forecast/samples.h"

#include <algorithm>

#include "data/hdf5/hdf5_file.h"
#include "trainer/builtin/data_sets.h"

namespace lockstep::forecast {

namespace {

bool files_are_there(const Config& config) {
  try {
    return !data::expand_globs(config.section("data").texts("files")).empty();
  } catch (const Error& error) {
    if (error.fault() != Fault::data) throw;
    return false;
  }
}

/// Resnets of these depths are made for small images.
constexpr std::int64_t kCifarDepths[] = {20, 32, 44, 56, 110};

/// Shape and classes of the data sets that made the model known.
GivenSamples usual_samples(const Config& config) {
  constexpr std::int64_t kGpt2Vocabulary = 50257;
  const std::string model = config.part_name("model");
  if (model == "gpt2") return {Shape{config.section("data").integer("context")}, kGpt2Vocabulary};
  if (model == "detector") return {Shape{16, 768, 1152}, 4};  // ExtremeWeather
  if (model == "unet") return {Shape{1, 128, 128}, 0};
  if (model == "resnet" && std::ranges::count(kCifarDepths, config.part("model").integer("depth")) > 0)
    return {Shape{3, 32, 32}, 10};
  if (model == "resnet" || model == "vgg16") return {Shape{3, 224, 224}, 1000};
  return {Shape{1, 28, 28}, 10};
}

data::LoaderSpec spec_of(const GivenSamples& samples, const std::string& model) {
  data::LoaderSpec spec{.input = samples.input, .classes = samples.classes};
  if (model == "gpt2") {
    spec.input_dtype = Dtype::i32;
    spec.target = samples.input;
  } else if (model == "detector" && samples.input.rank() == 3) {
    spec.target = Shape{1, 5};
    spec.target_dtype = Dtype::f32;
    spec.boxes = true;
  } else if (samples.classes == 0) {
    spec.target = samples.input;
    spec.target_dtype = Dtype::f32;
  } else if (model == "unet") {
    spec.target = Shape{samples.input[1], samples.input[2]};
  }
  return spec;
}

std::string text_of(const GivenSamples& samples) {
  const std::string shape = "samples of shape " + samples.input.text();
  return samples.classes > 0 ? shape + ", " + std::to_string(samples.classes) + " classes" : shape;
}

}  // namespace

PlannedSamples planned_samples(const Config& config, const GivenSamples& given) {
  const bool open = given.input.rank() == 0 && given.classes == 0;
  if (open && files_are_there(config))
    return {data::describe_samples(*trainer::open_dataset(config), config.section("data"), true), ""};
  GivenSamples samples = usual_samples(config);
  if (given.input.rank() > 0) samples.input = given.input;
  if (given.classes > 0) samples.classes = given.classes;
  const std::string why = open ? "no dataset found; assuming " : "using ";
  return {spec_of(samples, config.part_name("model")), why + text_of(samples)};
}

}  // namespace lockstep::forecast
