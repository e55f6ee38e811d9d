lockstep_test(
  weights
  LABELS sanitize threads
  SOURCES safetensors_damage_test.cpp
          safetensors_test.cpp
          tiny_run.cpp
          weight_file_test.cpp
          weights_models_test.cpp
          weights_test.cpp
          torch_file_test.cpp
  ALONE copied_run_test.cpp fine_tune_weights_test.cpp pretrained_test.cpp weight_names_test.cpp
  ONE_THREAD fine_tune_weights_test.cpp
             safetensors_damage_test.cpp
             safetensors_test.cpp
             torch_file_test.cpp
             weight_file_test.cpp
             weight_names_test.cpp
             weights_models_test.cpp
  LINKS lockstep::trainer ZLIB::ZLIB)
lockstep_test(
  resnet20
  SOURCES resnet20_test.cpp
  LINKS lockstep::trainer LibLZMA::LibLZMA)
# Whole runs on ranks as threads with the reference backend: no OpenMP, so the sanitizers see everything.
lockstep_test(
  training
  LABELS sanitize threads
  SOURCES auto_test.cpp
          batch_plan_test.cpp
          culprits_test.cpp
          later_gpt_test.cpp
          recompute_test.cpp
          resume_test.cpp
          saving_test.cpp
          signals_test.cpp
          step_engine_test.cpp
          step_rules_test.cpp
          target_test.cpp
          tiny_run.cpp
          training_test.cpp
  ALONE reproducible_test.cpp time_limit_test.cpp
  LINKS lockstep::trainer)
lockstep_test(
  evaluation
  LABELS sanitize threads
  SOURCES climate_test.cpp metric_fit_test.cpp output_places_test.cpp predictions_test.cpp tiny_run.cpp views_test.cpp
  LINKS lockstep::trainer)
lockstep_test(
  sharded_training
  LABELS sanitize threads
  SOURCES shard_test.cpp tiny_run.cpp
  ALONE slot_rates_test.cpp
  LINKS lockstep::trainer)
lockstep_test(
  synchronisation
  LABELS sanitize threads
  SOURCES adasum_test.cpp
          delayed_test.cpp
          easgd_test.cpp
          gossip_test.cpp
          local_sgd_test.cpp
          rule_bench.cpp
          slowmo_test.cpp
          straggler_test.cpp
          sync_conformance_test.cpp
          tiny_run.cpp
          unsent_steps_test.cpp
  ALONE bounded_staleness_test.cpp diloco_test.cpp hybrid_test.cpp rule_runs.cpp
  LINKS lockstep::trainer nlohmann_json::nlohmann_json)
lockstep_test(
  compressed_training
  LABELS sanitize threads
  SOURCES compression_start_test.cpp compression_test.cpp tiny_run.cpp
  ALONE elastic_resume_test.cpp
  LINKS lockstep::trainer nlohmann_json::nlohmann_json)
lockstep_test(
  all_pairs
  SOURCES all_pairs_test.cpp tiny_run.cpp
  LINKS lockstep::trainer)
lockstep_test(
  combinations
  LABELS sanitize threads
  SOURCES changed_resume_test.cpp masked_loss_test.cpp moving_average_test.cpp run_plan_test.cpp tiny_run.cpp
  LINKS lockstep::trainer)
target_compile_definitions(test_combinations PRIVATE LOCKSTEP_TEST_CPU=$<BOOL:${dnnl_FOUND}>)
lockstep_test(
  optimizers
  LABELS sanitize threads
  SOURCES muon_test.cpp onebit_adam_test.cpp optimizer_conformance_test.cpp step_decisions_test.cpp
  ALONE optimizer_test.cpp
  LINKS lockstep::trainer)
lockstep_test(
  bookkeeping
  LABELS sanitize threads
  SOURCES checkpoint_test.cpp
          exchange_cost_test.cpp
          latecomers_test.cpp
          line_file_test.cpp
          metric_test.cpp
          plan_text_test.cpp
          rate_test.cpp
          recipes_test.cpp
          resumed_log_test.cpp
          run_log_test.cpp
          settings_page_test.cpp
          state_file_test.cpp
          trace_test.cpp
          tiny_run.cpp
  ALONE guard_test.cpp manifest_test.cpp outcome_file_test.cpp run_claim_test.cpp run_figures_test.cpp
  ONE_THREAD line_file_test.cpp metric_test.cpp rate_test.cpp recipes_test.cpp resumed_log_test.cpp outcome_file_test.cpp
             run_log_test.cpp settings_page_test.cpp state_file_test.cpp
  LINKS lockstep::trainer nlohmann_json::nlohmann_json)
# What people and other programs see of a run.
lockstep_test(
  seeing
  LABELS sanitize threads
  SOURCES confusion_test.cpp examples_test.cpp live_line_test.cpp noise_scale_test.cpp sinks_test.cpp tiny_run.cpp
          large_sum_test.cpp
  LINKS lockstep::trainer nlohmann_json::nlohmann_json ZLIB::ZLIB)
lockstep_test(
  forecast
  SOURCES forecast_page_test.cpp tiny_run.cpp
  ALONE forecast_test.cpp
  LINKS lockstep::trainer lockstep_hdf5)
target_compile_definitions(test_forecast PRIVATE LOCKSTEP_SOURCE="${PROJECT_SOURCE_DIR}")
lockstep_test(
  schema
  SOURCES schema_laws_test.cpp
  LINKS lockstep::trainer)
target_compile_definitions(test_bookkeeping PRIVATE LOCKSTEP_SOURCE="${PROJECT_SOURCE_DIR}")
if(LOCKSTEP_CUDA)
  add_subdirectory(cuda)
endif()
lockstep_test(
  data_forms
  SOURCES data_forms_test.cpp stage_in_test.cpp tiny_run.cpp evaluation_files_test.cpp
  LINKS lockstep::trainer lockstep_hdf5)
lockstep_test(
  layers
  SOURCES layers_start_test.cpp layers_test.cpp tiny_run.cpp
  LINKS lockstep::trainer lockstep_hdf5)
