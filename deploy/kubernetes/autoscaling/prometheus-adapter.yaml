# Values for the chart of prometheus-adapter. They define a pod metric for the requests that a pod has
# in flight at the engines.
rules:
  custom:
    - seriesQuery: kvca_reservations_held{namespace!="",pod!=""}
      resources:
        overrides:
          namespace: {resource: namespace}
          pod: {resource: pod}
      name:
        as: kvca_reservations_held
      metricsQuery: sum(<<.Series>>{<<.LabelMatchers>>}) by (<<.GroupBy>>)
