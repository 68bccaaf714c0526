// Why an application is slow: English, then Portuguese, Spanish and Greek.
import type { Texts } from ".";

export const texts = {
  Activity: ["Atividade", "Actividad", "Δραστηριότητα"],
  "Likely cause": ["Causa provável", "Causa probable", "Πιθανή αιτία"],
  "Has problems": ["Com problemas", "Con problemas", "Έχει προβλήματα"],
  "See the evidence": ["Ver os indícios", "Ver los indicios", "Δείτε τα στοιχεία"],
  "{field} set to {value}": ["{field} = {value}", "{field} = {value}", "{field} = {value}"],
  Median: ["Mediana", "Mediana", "Διάμεσος"],
  "95th percentile": ["Percentil 95", "Percentil 95", "95ο εκατοστημόριο"],
  Limit: ["Limite", "Límite", "Όριο"],
  "database {name}": ["base de dados {name}", "base de datos {name}", "βάση δεδομένων {name}"],
  "Releases and failovers": [
    "Versões e comutações por falha",
    "Versiones y conmutaciones por error",
    "Εκδόσεις και μεταπτώσεις",
  ],
  "Counted since {time}.": ["Contado desde {time}.", "Contado desde {time}.", "Καταμέτρηση από {time}."],
  "Slowest pages": ["Páginas mais lentas", "Páginas más lentas", "Οι πιο αργές σελίδες"],
  "Failing pages": ["Páginas com erros", "Páginas con errores", "Σελίδες με σφάλματα"],
  "No request took 250 ms or more.": [
    "Nenhum pedido demorou 250 ms ou mais.",
    "Ninguna petición tardó 250 ms o más.",
    "Κανένα αίτημα δεν χρειάστηκε 250 ms ή περισσότερο.",
  ],
  "No request failed.": ["Nenhum pedido falhou.", "Ninguna petición falló.", "Κανένα αίτημα δεν απέτυχε."],
  "No query took 250 ms or more.": [
    "Nenhuma consulta demorou 250 ms ou mais.",
    "Ninguna consulta tardó 250 ms o más.",
    "Κανένα ερώτημα δεν χρειάστηκε 250 ms ή περισσότερο.",
  ],
  Page: ["Página", "Página", "Σελίδα"],
  Query: ["Consulta", "Consulta", "Ερώτημα"],
  "Slow requests": ["Pedidos lentos", "Peticiones lentas", "Αργά αιτήματα"],
  "Slow runs": ["Execuções lentas", "Ejecuciones lentas", "Αργές εκτελέσεις"],
  Longest: ["Máximo", "Máximo", "Μέγιστο"],
  "Slowest queries of {name}": [
    "Consultas mais lentas de {name}",
    "Consultas más lentas de {name}",
    "Τα πιο αργά ερωτήματα της {name}",
  ],
} satisfies Texts;
