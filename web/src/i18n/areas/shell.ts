// Navigation, lists and forms: English, then Portuguese, Spanish and Greek.
import type { Texts } from ".";

export const texts = {
  General: ["Geral", "General", "Γενικά"],
  "Load from a file": ["Carregar de um ficheiro", "Cargar desde un archivo", "Φόρτωση από αρχείο"],
  Manual: ["Manual", "Manual", "Εγχειρίδιο"],
  "Remove row {number}": ["Remover a linha {number}", "Quitar la fila {number}", "Αφαίρεση γραμμής {number}"],
  "Choose a text file of at most 1 MiB.": [
    "Escolha um ficheiro de texto até 1 MiB.",
    "Elija un archivo de texto de hasta 1 MiB.",
    "Επιλέξτε αρχείο κειμένου έως 1 MiB.",
  ],
  "This page cannot be loaded. The server is unreachable, or was upgraded.": [
    "Não é possível carregar esta página. O servidor está inacessível ou foi atualizado.",
    "No se puede cargar esta página. El servidor no responde o se ha actualizado.",
    "Η σελίδα δεν φορτώνεται. Ο διακομιστής δεν απαντά ή αναβαθμίστηκε.",
  ],
  Reload: ["Recarregar", "Recargar", "Επαναφόρτωση"],
} satisfies Texts;
