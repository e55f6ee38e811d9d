// lockstep bench compress: codecs alone, and the exchange of a model's gradients by each compressor.
#include "analysis/bench/bench_compress.h"

#include <cstdio>
#include <cxxopts.hpp>
#include <set>

#include "cli/bench_compress.h"
#include "cli/config_file.h"
#include "cli/ranks/ranks_option.h"

namespace lockstep::cli {

namespace {

cxxopts::Options compress_usage() {
  cxxopts::Options options(
      "lockstep bench compress",
      "Benchmarks gradient compression: each codec against a memory copy, and each compressor's\n"
      "gradient exchange against the uncompressed all-reduce. Run it with --ranks, mpirun or srun.\n");
  add_ranks_option(options, false);
  options.add_options()  //
      ("gradients", "gradient shapes: vgg16, gpt, or the element count of a single matrix, e.g. 16M",
       cxxopts::value<std::string>()->default_value("vgg16"))  //
      ("compressor", "compressors to run, e.g. int8,powersgd:rank=2",
       cxxopts::value<std::vector<std::string>>())  //
      ("schedule", "all-reduce algorithms (default: as in training)",
       cxxopts::value<std::vector<std::string>>())  //
      ("device", "device of the gradients: cpu or cuda",
       cxxopts::value<std::string>()->default_value("cpu"))  //
      ("transport", "transport: auto, mpi or nccl, with optional settings, e.g. mpi:gpu_messages=staged",
       cxxopts::value<std::string>()->default_value("auto"))                           //
      ("n,iterations", "timed iterations", cxxopts::value<int>()->default_value("5"))  //
      ("w,warmup", "warm-up iterations", cxxopts::value<int>()->default_value("1"))    //
      ("values", "number of elements in the codec benchmark; 0 skips it",
       cxxopts::value<std::int64_t>()->default_value("4194304"))                                     //
      ("rounds", "timing rounds in the codec benchmark", cxxopts::value<int>()->default_value("9"))  //
      ("codecs-only", "run only the codec benchmark")                                                //
      ("json", "also write the results to this JSON file",
       cxxopts::value<std::string>()->default_value(""))  //
      ("h,help", "show this help");
  add_link_options(options);
  return options;
}

}  // namespace

int bench_compress(Context& context) {
  const auto words = parse_bench(compress_usage(), context);
  if (!words) return 0;
  if (const auto code = start_ranks(context, requested_ranks(*words))) return *code;
  const cxxopts::ParseResult& given = *words;
  bench::CompressBench bench;
  bench.gradients = given["gradients"].as<std::string>();
  if (given.count("compressor") > 0) bench.compressors = parts_given(given, "compressor");
  bench.iterations = given["iterations"].as<int>();
  bench.warmup = given["warmup"].as<int>();
  const std::shared_ptr<comm::World> network = bench_network_of(context.world(), given);
  comm::World& world = *network;
  bench.device = device_called(given["device"].as<std::string>(), context.world());
  bench.transport = bench_transport(given);
  bench.schedules = comm::bench_schedules(
      given.count("schedule") > 0 ? parts_given(given, "schedule")
                                  : std::vector<std::string>{usual_schedule(world, bench.device)});
  const bool exchanges = given.count("codecs-only") == 0;
  if (exchanges) bench::check_bench(bench);
  std::vector<bench::CodecRow> codecs;
  if (world.rank() == 0 && given["values"].as<std::int64_t>() != 0) {
    codecs = bench::bench_codecs(given["values"].as<std::int64_t>(), given["rounds"].as<int>(), bench.device);
    std::printf("%s", bench::codec_table(codecs, bench.device).c_str());
    std::fflush(stdout);
  }
  std::vector<bench::CompressRow> rows;
  if (exchanges) rows = bench::bench_compress(world, bench);
  if (world.rank() != 0) return 0;
  if (!rows.empty()) std::printf("%s", bench::compress_table(world, bench, rows).c_str());
  std::set<std::string> measured;
  for (const bench::CompressRow& row : rows) measured.insert(row.compressor);
  print_other_patterns(given, {measured.begin(), measured.end()});
  write_json(path_word(given, "json"), bench::compress_json(world, bench, codecs, rows));
  return 0;
}

}  // namespace lockstep::cli
