// Ready recipes by name, and what completion offers: both in any folder, from wherever the program lies.
#include "tests/cli/program_test.h"

namespace lockstep::cli::recipe_test {
namespace {

/// A small data set where the quickstart looks for its own, which takes seconds to make.
const std::string kMade = "$L data generate weather --train 64 --test 8 --output weather.h5 >/dev/null\n";

TEST(ReadyRecipes, quickstart_makes_its_data_in_an_empty_folder) {
  const Ran ran = shell("$L train quickstart --dry-run && ls");
  EXPECT_EQ(ran.code, 0) << ran.output;
  EXPECT_PRED2(holds, ran.output, "generated weather.h5 (weather, train ");
  EXPECT_PRED2(holds, ran.output, "\nweather.h5\n");
  const Ran control = shell("$L train quickstart --dry-run --set data.generate=none");
  expect_refused(control, 3, {"no file 'weather.h5'"});
}

TEST(ReadyRecipes, mistyped_data_file_is_not_generated) {
  for (const std::string file : {"phtos.h5", "mistyped/weather.h5"})
    expect_refused(shell("$L train quickstart --dry-run --set data.files=" + file), 3, {"no file '" + file});
  expect_refused(shell("$L slurm climate_boxes --submit --set 'data={files: [phtos.h5]}'"), 3, {"phtos.h5"});
}

TEST(ReadyRecipes, own_data_that_was_deleted_is_not_generated_on_resume) {
  const Ran ran =
      shell(kMade +
            "mv weather.h5 own.h5\n"
            "$L train quickstart --steps 1 --set model=mlp --set data.files=own.h5 --run-dir run\n"
            "rm own.h5\n$L train --resume --run-dir run --set train.steps=2");
  EXPECT_EQ(ran.code, 3) << ran.output;
  EXPECT_FALSE(holds(ran.output, "generated ")) << ran.output;
}

TEST(ReadyRecipes, data_is_generated_into_a_named_file_on_request) {
  const std::string train =
      "echo 'model: mlp\nbatch: {global: 8}\ntrain: {steps: 1}\n"
      "data: {files: [a.h5], generate: weather, generate_with: {train: 16, test: 8}}' > c.yaml\n"
      "mkdir scratch\n$L train c.yaml --dry-run --set data.files=";
  for (const std::string words :
       {"scratch/a.h5", "new/b.h5 --set data.generate=weather", "b.h5 --set data.generate_with.train=24"}) {
    const Ran ran = shell(train + words);
    EXPECT_EQ(ran.code, 0) << ran.output;
    EXPECT_PRED2(holds, ran.output, "generated " + words.substr(0, words.find(' ')));
  }
}

TEST(ReadyRecipes, data_that_is_there_is_not_made) {
  const Ran ran = shell(kMade + "$L train quickstart --dry-run && $L data info weather.h5");
  EXPECT_EQ(ran.code, 0) << ran.output;
  EXPECT_FALSE(holds(ran.output, "generated ")) << ran.output;
}

TEST(ReadyRecipes, own_file_of_the_name_wins_and_is_said) {
  const std::string own =
      "echo 'model: mlp\ndata: {files: [mine.h5]}\nbatch: {global: 8}\ntrain: {steps: 1}' > "
      "quickstart.yaml\n";
  const Ran ran = shell(own + "$L train quickstart --dry-run");
  expect_refused(
      ran, 3,
      {"no file 'mine.h5'", "note: 'quickstart.yaml' in the current directory overrides the bundled config"});
  const Ran other = shell(kMade + "mkdir quickstart\n$L train quickstart --dry-run");
  EXPECT_EQ(other.code, 0) << other.output;
  EXPECT_FALSE(holds(other.output, "note:"));
}

TEST(ReadyRecipes, unknown_name_lists_the_nearest) {
  expect_refused(shell("$L train quikstart"), 2,
                 {"'quikstart'", "did you mean 'quickstart'?", "cifar_resnet20"});
  expect_refused(shell("$L train quickstart.yml"), 2, {"cannot read the config 'quickstart.yml'"});
  expect_refused(shell("$L check missing.py"), 2, {"cannot read the model file 'missing.py'"});
}

TEST(ReadyRecipes, moved_program_finds_its_own) {
  const std::string move = kMade + "mkdir -p here/bin && cp $L here/bin && mv here there\n";
  const Ran bare = shell(move + "there/bin/lockstep train quickstart --dry-run");
  expect_refused(bare, 2, {"'quickstart'"});
  const Ran whole = shell("mkdir -p here/share && cp -r $(dirname $L)/share/lockstep here/share\n" + move +
                          "there/bin/lockstep train quickstart --dry-run");
  EXPECT_EQ(whole.code, 0) << whole.output;
}

/// What bash offers for the last of `words`, between blanks.
std::string offered(const std::string& words) {
  const Ran ran = shell(
      "source $(dirname $L)/completion/lockstep\n"
      "COMP_WORDS=(" +
      words +
      ") COMP_CWORD=$((${#COMP_WORDS[@]} - 1))\n"
      "COMP_WORDS[0]=$L; _lockstep; echo \" ${COMPREPLY[*]} \"");
  EXPECT_EQ(ran.code, 0) << ran.output;
  return ran.output;
}

TEST(Completion, offers_commands_options_and_recipes) {
  EXPECT_EQ(offered("lockstep tr"), " train \n");
  for (const char* command :
       {" train ", " eval ", " generate ", " data ", " bench ", " export ", " watch ", " --version "})
    EXPECT_PRED2(holds, offered("lockstep ''"), command);
  EXPECT_EQ(offered("lockstep train qui"), " quickstart \n");
  EXPECT_EQ(offered("lockstep bench step gpt"), " gpt2_124m gpt_fast \n");
  EXPECT_EQ(offered("lockstep train quickstart --dr"), " --dry-run \n");
  EXPECT_EQ(offered("lockstep bench ''"),
            " allreduce allgather reducescatter broadcast alltoall compress network step training \n");
  EXPECT_EQ(offered("lockstep bench step --sus"), " --sustain \n");
  EXPECT_EQ(offered("lockstep data ''"), " import generate info \n");
  EXPECT_EQ(offered("lockstep data generate ''"), " weather noise_images noise_tokens \n");
  EXPECT_EQ(offered("lockstep data import i"), " idx images \n");
  EXPECT_EQ(offered("lockstep data import idx --comp"), " --compression \n");
  EXPECT_EQ(offered("lockstep data info x"), "  \n");  // files, by the shell
}

}  // namespace
}  // namespace lockstep::cli::recipe_test
