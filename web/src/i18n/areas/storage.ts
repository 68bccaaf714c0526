// Databases, volumes and backups: English, then Portuguese, Spanish and Greek.
import type { Texts } from ".";

export const texts = {
  "Access from outside": ["Acesso do exterior", "Acceso desde el exterior", "Πρόσβαση από έξω"],
  Activate: ["Ativar", "Activar", "Ενεργοποίηση"],
  "Add an inner database": [
    "Adicionar uma base de dados interna",
    "Añadir una base de datos interna",
    "Προσθήκη εσωτερικής βάσης δεδομένων",
  ],
  "Allow writes": ["Permitir escrita", "Permitir la escritura", "Να επιτρέπονται εγγραφές"],
  "Always on two servers": ["Sempre em dois servidores", "Siempre en dos servidores", "Πάντα σε δύο διακομιστές"],
  "Change the durability": ["Alterar a durabilidade", "Cambiar la durabilidad", "Αλλαγή ανθεκτικότητας"],
  "Change the replicas": ["Alterar as réplicas", "Cambiar las réplicas", "Αλλαγή αντιγράφων"],
  "Committed transactions": ["Transações confirmadas", "Transacciones confirmadas", "Επικυρωμένες συναλλαγές"],
  "Do not keep the present contents": [
    "Não guardar o conteúdo atual",
    "No conservar el contenido actual",
    "Να μη διατηρηθεί το τρέχον περιεχόμενο",
  ],
  "Empty credentials stay as they are.": [
    "As credenciais vazias ficam como estão.",
    "Las credenciales vacías no cambian.",
    "Τα κενά διαπιστευτήρια μένουν ως έχουν.",
  ],
  "Empty: no limit.": ["Vazio: sem limite.", "Vacío: sin límite.", "Κενό: χωρίς όριο."],
  "Keep only the former password": [
    "Manter só a palavra-passe anterior",
    "Conservar solo la contraseña anterior",
    "Διατήρηση μόνο του προηγούμενου κωδικού",
  ],
  "Keep only the new password": [
    "Manter só a nova palavra-passe",
    "Conservar solo la contraseña nueva",
    "Διατήρηση μόνο του νέου κωδικού",
  ],
  "Keep the present password valid for now": [
    "Manter válida a palavra-passe atual por agora",
    "Mantener válida la contraseña actual por ahora",
    "Ο τρέχων κωδικός να ισχύει προς το παρόν",
  ],
  "Limit its speed": ["Limitar a velocidade", "Limitar la velocidad", "Περιορισμός ταχύτητας"],
  "Make read-only": ["Tornar só de leitura", "Hacer de solo lectura", "Μετατροπή σε μόνο για ανάγνωση"],
  "On the primary alone": ["Só no primário", "Solo en el primario", "Μόνο στο κύριο μέλος"],
  "On two servers, while a replica is up": [
    "Em dois servidores, enquanto houver uma réplica ativa",
    "En dos servidores, mientras haya una réplica activa",
    "Σε δύο διακομιστές, όσο λειτουργεί ένα αντίγραφο",
  ],
  Quiet: ["Em silêncio", "En silencio", "Σε σίγαση"],
  "Reachable from outside its network": [
    "Acessível de fora da sua rede",
    "Accesible desde fuera de su red",
    "Προσβάσιμη εκτός του δικτύου της",
  ],
  "Reads and writes": ["Leitura e escrita", "Lectura y escritura", "Ανάγνωση και εγγραφή"],
  "Require TLS": ["Exigir TLS", "Exigir TLS", "Απαίτηση TLS"],
  "Turn into a share": ["Converter em partilha", "Convertir en recurso compartido", "Μετατροπή σε κοινόχρηστο χώρο"],
  "Unmount it in the VM first.": [
    "Desmonte-o primeiro na VM.",
    "Desmóntelo primero en la VM.",
    "Αποπροσαρτήστε τον πρώτα στο VM.",
  ],
} satisfies Texts;
