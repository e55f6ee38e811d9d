// Small inputs that would take gigabytes, wait for ever or cost a file that somebody needs: refused at once,
// by name, with little memory, and never called a bug in Lockstep.
#include <sys/stat.h>

#include <filesystem>

#include "tests/cli/program_test.h"

namespace lockstep::cli::guards_test {
namespace {

namespace fs = std::filesystem;

class Guards : public ProgramTest {
 protected:
  /// Within 2.5 GB of address space and ten seconds of processor time.
  [[nodiscard]] static Ran limited(const std::string& words) {
    return shell("ulimit -v 2500000 -t 10; $L " + words);
  }
  void expect_kept(const std::string& name, const std::string& command, int code,
                   const std::string& reason) const {
    const std::string before = text_of(file(name));
    expect_refused(shell(command), code, {name, reason});
    EXPECT_EQ(text_of(file(name)), before);
  }
};

TEST_F(Guards, recipes_that_are_no_files_or_grow_without_end) {
  ASSERT_EQ(mkfifo(file("pipe").c_str(), 0600), 0);
  expect_refused(limited("train " + file("pipe") + " --dry-run"), 2, {file("pipe"), "pipe"});
  expect_refused(limited("train " + file("") + " --dry-run"), 2, {"it is a directory"});
  expect_refused(limited("train /dev/zero --dry-run"), 2, {"/dev/zero", "device"});
  std::string line;
  line.resize(100'000'000, 'a');
  write_text(file("line"), line);
  expect_refused(limited("train " + file("line") + " --dry-run"), 2, {file("line"), "larger than 1 MiB"});
  write_text(file("word"), std::string(1'000'000, 'a'));
  const Ran ran = limited("train " + file("word") + " --dry-run");
  expect_refused(ran, 2, {file("word")});
  EXPECT_LT(ran.output.size(), 1000U);
}

TEST_F(Guards, recipes_come_through_pipes_that_somebody_writes_to) {  // negative control
  write_images("c.yaml", "mlp");
  EXPECT_PRED2(holds, run("bash -c '$L train <(cat " + file("c.yaml") + ") --dry-run'"), "parameters");
}

TEST_F(Guards, sizes_beyond_the_memory_are_told_as_such) {
  const Ran ran =
      limited("data generate noise_images --train 1 --test 1 --side 30000 --output " + file("o.h5"));
  expect_refused(ran, 5, {"out of memory", "data generate noise_images", "GiB"});
  EXPECT_FALSE(holds(ran.output, "bug in Lockstep")) << ran.output;
}

TEST_F(Guards, data_and_predictions_never_take_the_place_of_inputs_or_of_foreign_files) {
  write_images("c.yaml", "mlp");
  write_text(file("notes.h5"), "precious");
  run("$L data generate noise_images --side 8 --train 4 --test 4 --output " + file("set.h5"));
  const std::string import =
      "$L data import hdf5 --tensors x=/train/image --input " + file("set.h5") + " --output ";
  expect_kept("set.h5", import + file("./set.h5"), 3, "is an input of this command");
  expect_kept("notes.h5", import + file("notes.h5"), 3, "was not written by Lockstep");
  run(import + file("new.h5"));
  run(import + file("new.h5"));  // as often as one likes
  run("$L train " + file("c.yaml") + " --run-dir " + file("run"));
  const std::string eval = "$L eval " + file("c.yaml") + " --weights " + file("run") + " --predictions ";
  expect_kept("images.h5", eval + file("images.h5"), 3, "is an input of this command");
  expect_kept("notes.h5", eval + file("notes.h5"), 3, "was not written by Lockstep");
  run(eval + file("p.h5"));
  run(eval + file("p.h5"));
}

TEST_F(Guards, weights_and_measurements_never_take_the_place_of_foreign_files) {
  write_images("c.yaml", "mlp");
  write_text(file("notes"), "precious");
  run("$L train " + file("c.yaml") + " --run-dir " + file("run"));
  const std::string exported = "$L export " + file("run") + " ";
  expect_kept("notes", exported + file("notes"), 6, "was not written by Lockstep");
  expect_refused(shell(exported + file("model.onnx")), 2, {"model.onnx", ".safetensors"});
  for (const char* name : {"m.safetensors", "m.safetensors", "m.h5", "m.h5"}) run(exported + file(name));
  const std::string bench = "$L bench allreduce --max 8 -n 1 --schedule ring --json ";
  expect_kept("notes", bench + file("notes"), 2, "was not written by Lockstep");
  expect_refused(shell(bench + file("rows.csv")), 2, {"rows.csv", ".json"});
  run(bench + file("rows.json"));
  run(bench + file("rows.json"));
}

TEST_F(Guards, home_and_variables_are_known_wherever_a_path_is_given) {
  write_images("c.yaml", "mlp");
  const std::string here = "cd /; export HOME=" + file("") + " PLACE=" + file("") + "; ";
  run(here + "$L train '~/c.yaml' --run-dir='~/run' --set 'data.files=$PLACE/images.h5'");
  run(here + "$L export '${PLACE}/run' '$HOME/m.st'; $L data info '~/images.h5'");
  run(here + "$L eval '$PLACE/c.yaml' --weights='~/m.st' --predictions '~/p.h5'");
  run(here + "$L data import hdf5 --tensors x=/train/image --input '~/images.h5' --output '$PLACE/o.h5'");
  for (const char* name : {"run/summary.json", "m.st", "p.h5", "o.h5"})
    EXPECT_TRUE(fs::exists(file(name))) << name;
  expect_refused(shell("$L train " + file("c.yaml") + " --set 'data.files=$NO_SUCH_PLACE/d.h5'"), 2,
                 {"$NO_SUCH_PLACE/d.h5", "NO_SUCH_PLACE, which is not set"});
}

/// A file may grow to so many blocks of 512 bytes, as on a disk that is full.
TEST_F(Guards, an_import_that_the_disk_has_no_room_for_fails_and_leaves_nothing) {
  const std::string command =
      "$L data generate noise_images --side 64 --train 200 --test 20 --compression 0 --output " +
      file("o.h5");
  expect_refused(shell("trap '' XFSZ; ulimit -f 1000; " + command), 3, {"o.h5"});
  EXPECT_TRUE(fs::is_empty(file("")));
  run(command);
}

}  // namespace
}  // namespace lockstep::cli::guards_test
