lockstep_test(
  models_onnx
  SOURCES onnx_cases.cpp onnx_graph.cpp onnx_products.cpp onnx_rows.cpp onnx_runner.cpp onnx_test.cpp onnx_windows.cpp
  LINKS lockstep::models lockstep_hdf5)
